"""Token of a client, from its arguments, from the environment, or from a file."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from raftreg.errors import ConfigurationError, ConnectionLost

#: Returns the present token; "" for none.
TokenSource = Callable[[], str]
#: The first variable that is set wins. `raftreg` reads the same ones.
TOKEN_VARIABLES: Final = ("RAFTREG_HTTP_TOKEN", "RAFTREG_TOKEN", "CONSUL_HTTP_TOKEN")
#: Variables with the path of a file, read if none of the above is set.
TOKEN_FILE_VARIABLES: Final = tuple(f"{name}_FILE" for name in TOKEN_VARIABLES)
_POLL_S: Final = 1.0


def token_source(
    token: str | None, file: str, env: Mapping[str, str] = os.environ
) -> TokenSource | None:
    """Return the source of a token, or else of a file, or else of the variables; None if unset.

    Raises:
        ConfigurationError: The file can't be read.
    """
    if token is None and not file:
        token = next(filter(None, map(env.get, TOKEN_VARIABLES)), None)
        file = next(filter(None, map(env.get, TOKEN_FILE_VARIABLES)), "")
    if token is not None:
        return token.strip  # a file of variables with CRLF leaves a carriage return
    return TokenFile(lambda: file) if file else None


class TokenFile:
    """A `TokenSource` that follows a file.

    It keeps its last token while the file is missing, empty or unreadable: a request without a
    token would get the answers for another identity.

    Args:
        path: Returns the present path; "" for no token.

    Attributes:
        is_missing: The last call has returned a token that the file no longer has.

    Raises:
        ConfigurationError: The file can't be read.
    """

    def __init__(self, path: Callable[[], str]) -> None:
        self.path = path
        self._last, self.is_missing = self._read(), False
        self._is_pipe = Path(path()).is_fifo()  # it can be read only once

    def __call__(self) -> str:
        """Return the token."""
        if not self._is_pipe:
            found = ""
            with suppress(ConfigurationError):
                found = self._read()
            self._last = found or self._last
            self.is_missing = found != self._last
        return self._last

    def _read(self) -> str:
        if not (path := self.path()):
            return ""
        from raftreg.config.acl import token_in  # noqa: PLC0415  # heavy; only for a file

        return token_in(Path(path))


def successor_of(file: Path) -> Path:
    """Return the path at which a rotation stores the next secret of a token file.

    Its name follows from the present secret, so the successor of an earlier one is never used.

    Raises:
        OSError: The file can't be read.
    """
    import hashlib  # noqa: PLC0415  # heavy; only for a rotation

    with (file := file.resolve()).open("rb") as opened:
        mark = hashlib.file_digest(opened, "sha256").hexdigest()[:8]
    return file.with_name(f".{file.name}.{mark}.new")


def is_half_rotated(file: Path) -> bool:
    """Return whether a rotation of a token file has begun, and was not finished."""
    try:
        return successor_of(file).exists()
    except OSError:
        return False


class TokenChanged(ConnectionLost):
    """A wait was ended because the client has another token now."""


class TokenChanges:
    """Reads a token every `_POLL_S` while a request waits, once for all of them."""

    def __init__(self, token: TokenSource) -> None:
        self._token = token
        self._waits: dict[asyncio.Timeout, str] = {}
        self._timer: asyncio.TimerHandle | None = None

    @asynccontextmanager
    async def ending(self, sent: str) -> AsyncIterator[None]:
        """Cancel a block, and raise `TokenChanged`, when the token is no longer the sent one."""
        try:
            async with asyncio.timeout(None) as scope:
                self._waits[scope] = sent
                if self._timer is None:
                    self._timer = self._later()
                yield
        except TimeoutError:
            if scope.expired():
                raise TokenChanged("the token has changed") from None
            raise
        finally:
            del self._waits[scope]
            if self._timer is not None and not self._waits:
                self._timer.cancel()
                self._timer = None

    def _later(self) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(_POLL_S, self._poll)

    def _poll(self) -> None:
        present, self._timer = self._token(), self._later()
        for scope, sent in self._waits.items():
            if sent != present and not scope.expired():
                scope.reschedule(0)
