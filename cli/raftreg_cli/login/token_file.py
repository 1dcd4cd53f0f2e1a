"""Keeps a valid token in a file, by logins with the present JWT of a workload."""

import asyncio
import math
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final

import click

from raftreg.client.acl import Row
from raftreg.client.api import RegistryClient
from raftreg.client.work_reports import note_error
from raftreg.errors import ConfigurationError, Forbidden, IssuerDown, RaftregError
from raftreg.problems.work import note
from raftreg.runtime.durable import beside, replacing
from raftreg.wording import duration_text
from raftreg_cli.login.jwt_source import JwtSource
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
        jwt: JwtSource,
        path: Path,
    ) -> None:
        self.path = path
        self._acl, self._now = client.acl, client.clock.monotonic
        self._method, self._meta, self._jwt = method, meta, jwt
        self._accepted_jwt = ""
        #: The former token stays valid until it expires, since a program may still use it.
        self._secrets: deque[str] = deque(maxlen=2)
        self._renew_at_s = self._ends_s = math.inf

    async def log_in(self) -> Row:
        """Replace the file's token, and return the new one. Raises `RaftregError`."""
        jwt = await self._jwt()
        try:
            with replacing(self.path, temporary=beside(self.path, f"{self.path.name}.tmp")) as file:
                token = await self._patient_login(jwt)
                self._secrets.append(token["SecretID"])
                file.write(token["SecretID"].encode())
        except OSError as error:
            raise ConfigurationError(f"can't write {self.path}: {error.strerror}") from None
        except Forbidden as error:
            if jwt != self._accepted_jwt:
                raise
            advice = "The JWT is the same as before: --bearer-token-command can fetch a new one"
            raise Forbidden(f"{error.message}. {advice}") from None
        self._accepted_jwt = jwt
        self._renew_at_s = self._now() + _lifetime_s(token) / 2
        self._ends_s = self._now() + _lifetime_s(token)
        return token

    async def _patient_login(self, jwt: str) -> Row:
        for _ in range(_ATTEMPTS - 1):
            with suppress(IssuerDown):
                return await self._acl.login(self._method, jwt, self._meta)
            await asyncio.sleep(1)
        return await self._acl.login(self._method, jwt, self._meta)

    async def keep_valid(self) -> None:
        """Log in again after half of a token's life, or when it is gone, until cancelled.

        Failures are retried, and reported once in `CHECK_S`.
        """
        warned_s = -math.inf
        while True:
            await asyncio.sleep(min(CHECK_S, max(self._renew_at_s - self._now(), RETRY_S)))
            if self._now() < self._renew_at_s:
                if not await self._is_gone():
                    continue
                self._renew_at_s = self._ends_s = self._now()
            try:
                await self.log_in()
            except RaftregError as error:
                note_error("Renewing the token", error)
                if self._now() >= warned_s + CHECK_S:
                    warned_s, left_s = self._now(), self._ends_s - self._now()
                    end = f"expires in {duration_text(left_s)}" if left_s > 0 else "has ended"
                    _warn(f"the token was not renewed, and {end}: {error.message}")
            else:
                note("Renewing the token", "")
                if warned_s > -math.inf:
                    _warn("the token was renewed")
                warned_s = -math.inf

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
