"""Requests to an issuer, which may be slow, silent or wrong."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Final, TypeVar

import aiohttp
import msgspec

from raftreg.client.failures import IssuerDown
from raftreg.config.certificates import client_context
from raftreg.decoding import JsonDecoder

#: Below the 5 s after which clients and agents leave a server, so that they learn the cause.
FETCH_S: Final = 4.0
RESPONSE_BYTES_MAX: Final = 1024 * 1024
#: Logins that wait for one issuer. Each holds a connection of its agent.
WAITING_MAX: Final = 256

_T = TypeVar("_T")


class Missing(ValueError):
    """An issuer has answered with status 404."""


class IssuerClient:
    """Sends requests to one issuer, and limits the logins that wait for it.

    Args:
        session: Returns the session of all issuers.
        ca: CAs of the issuer in PEM format; "": those of the system.

    Attributes:
        failure: Error of the last exchange; "" if it succeeded.
    """

    def __init__(self, session: Callable[[], aiohttp.ClientSession], ca: str) -> None:
        self.failure = ""
        self._session = session
        self._ca = ca
        self._tls: ssl.SSLContext | None = None
        self._loading = asyncio.Lock()
        self._waiting = 0

    def error(self) -> IssuerDown:
        """Return the error of a login that can't be verified now."""
        cause = self.failure or f"{self._waiting} logins wait for it"
        return IssuerDown(f"the issuer of this auth method is not available: {cause}; try again")

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Count a waiting login. Raises `IssuerDown` above the limit: one, after a failure."""
        if self._waiting >= (1 if self.failure else WAITING_MAX):
            raise self.error()
        self._waiting += 1
        try:
            yield
        finally:
            self._waiting -= 1

    @asynccontextmanager
    async def exchange(self) -> AsyncIterator[None]:
        """Limit the time of some requests. Each failure in the block raises `IssuerDown`."""
        try:
            async with asyncio.timeout(FETCH_S):
                yield
        except TimeoutError:
            self.failure = f"no response within {FETCH_S:g} s"
        except (aiohttp.ClientError, OSError, ValueError, msgspec.DecodeError) as error:
            self.failure = str(getattr(error, "os_error", "") or error)[:256] or "connection lost"
        else:
            self.failure = ""
            return
        raise self.error()

    async def tls(self) -> ssl.SSLContext:
        """Return the TLS settings. Raises `ValueError` for invalid CAs."""
        async with self._loading:
            try:
                if self._tls is None:
                    self._tls = await asyncio.to_thread(client_context, ca_text=self._ca)
            except ssl.SSLError:
                raise ValueError("the CA certificate is not in PEM format") from None
            return self._tls

    async def request(self, method: str, url: str, kind: type[_T], **options: Any) -> _T:
        """Return the JSON of a response, within `exchange`. A redirect is an error."""
        tls = await self.tls() if url.lower().startswith("https:") else True
        sent = self._session().request(method, url, ssl=tls, allow_redirects=False, **options)
        async with sent as response:
            if response.status not in (200, 201):
                error = Missing if response.status == 404 else ValueError
                raise error(f"status {response.status} for {method} {response.url.path}")
            body = bytearray()
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) > RESPONSE_BYTES_MAX:
                    raise ValueError(f"its response is larger than {RESPONSE_BYTES_MAX} bytes")
        return JsonDecoder[_T](kind).decode(body)
