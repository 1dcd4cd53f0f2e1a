"""Keeps a valid token in a file, by logins with the present JWT of a workload."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final

import click

from raftreg.client.acl import Row
from raftreg.client.api import RegistryClient
from raftreg.client.failures import IssuerDown
from raftreg.durable import replacing
from raftreg.errors import ConfigurationError, Forbidden, RaftregError
from raftreg_cli.output import printable

#: Time between checks that the token still exists: a restore may have lost it.
CHECK_S: Final = 60.0
RETRY_S: Final = 5.0
#: Attempts of one login while the issuer is down, a second apart.
_ATTEMPTS: Final = 7


class TokenKeeper:
    """Logs in, and writes each token into a private file.

    Args:
        client: Sends the requests.
        method, meta: See `AclAPI.login`.
        jwt: Returns the present JWT; platforms replace it regularly.
        path: The file.
    """

    def __init__(
        self,
        client: RegistryClient,
        method: str,
        meta: Mapping[str, str],
        jwt: Callable[[], str],
        path: Path,
    ) -> None:
        self.path = path
        self._acl, self._now = client.acl, client.clock.monotonic
        self._login: Callable[[], Awaitable[Row]] = lambda: client.acl.login(method, jwt(), meta)
        #: The former token stays valid until it expires, since a program may still use it.
        self._secrets: deque[str] = deque(maxlen=2)
        self._renew_at_s = math.inf

    async def log_in(self) -> Row:
        """Replace the file's token, and return the new one. Raises `RaftregError`."""
        try:
            with replacing(self.path, temporary=Path(f"{self.path}.tmp")) as file:
                token = await self._patient_login()
                self._secrets.append(token["SecretID"])
                file.write(token["SecretID"].encode())
        except OSError as error:
            raise ConfigurationError(f"can't write {self.path}: {error.strerror}") from None
        self._renew_at_s = self._now() + _lifetime_s(token) / 2
        return token

    async def _patient_login(self) -> Row:
        for _ in range(_ATTEMPTS - 1):
            with suppress(IssuerDown):
                return await self._login()
            await asyncio.sleep(1)
        return await self._login()

    async def keep_valid(self) -> None:
        """Log in again after half of a token's life, or when it is gone, until cancelled."""
        failure = ""
        while True:
            await asyncio.sleep(min(CHECK_S, max(self._renew_at_s - self._now(), RETRY_S)))
            try:
                if self._now() >= self._renew_at_s or await self._is_gone():
                    await self.log_in()
                failure = ""
            except RaftregError as error:
                if failure != error.code:
                    _warn(f"the token was not renewed: {error.message}")
                failure = error.code

    async def _is_gone(self) -> bool:
        try:
            await self._acl.own_token(self._secrets[-1])
        except RaftregError as error:
            return isinstance(error, Forbidden)
        return False

    async def log_out(self) -> None:
        """Delete the tokens and the file. A failure is only a warning: the tokens expire."""
        try:
            if self._secrets:
                with suppress(OSError):
                    self.path.unlink()
            while self._secrets:
                with suppress(Forbidden):  # gone already
                    await self._acl.logout(self._secrets.pop())
        except RaftregError as error:
            _warn(f"the token was not deleted: {error.message}")


def _lifetime_s(token: Row) -> float:
    """Return the lifetime of a token by the server's clock alone."""
    if not token.get("ExpirationTime"):
        return math.inf
    start, end = (datetime.fromisoformat(token[name]) for name in ("CreateTime", "ExpirationTime"))
    return (end - start).total_seconds()


def _warn(text: str) -> None:
    click.echo(f"raftreg: {printable(text)}", err=True)
