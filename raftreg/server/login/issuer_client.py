"""Requests to an issuer, which may be slow, silent or wrong."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Final, NamedTuple

import aiohttp
import msgspec
from yarl import URL

from raftreg.config.certificates import client_context
from raftreg.decoding import JsonDecoder
from raftreg.errors import IssuerDown
from raftreg.server.login.proxies import Proxies

#: Limit of each request, and of a login's wait. Below the 5 s after which clients and agents leave
#: a server, so that they learn the cause.
FETCH_S: Final = 4.0
REDIRECTS_MAX: Final = 3
RESPONSE_BYTES_MAX: Final = 1024 * 1024
#: Logins that wait for one issuer. Each holds a connection of its agent.
WAITING_MAX: Final = 256

_UNAVAILABLE: Final = "the issuer of this auth method is not available"
_CAUSES: Final = (
    (ssl.SSLCertVerificationError, "its certificate can't be verified"),
    (ssl.SSLError, "no TLS connection"),
    (aiohttp.ClientConnectorDNSError, "unknown host name"),
    (aiohttp.ClientConnectorError, "no connection"),
    ((aiohttp.ClientConnectionError, OSError), "connection lost"),
)


class Unusable(ValueError):
    """An issuer can't be used."""


class Missing(Unusable):
    """An issuer has answered with status 404."""


class Unavailable(IssuerDown):
    """A login can't be verified now. Anybody can send a login, so the text has no cause."""

    def __init__(self, cause: str) -> None:
        super().__init__(f"{_UNAVAILABLE}; try again")
        self._cause = cause

    def in_full(self) -> IssuerDown:
        """Return the error with its cause, for the log and for operators."""
        return IssuerDown(f"{_UNAVAILABLE}: {self._cause}; try again")


class Outage(NamedTuple):
    """The state of an issuer at this server. `cause` is "" if the last exchange has succeeded."""

    url: str
    cause: str
    stops_logins: bool


class IssuerClient:
    """Sends requests to one issuer, and limits the logins that wait for it.

    Args:
        session: Returns the session of all issuers.
        proxies: The proxy settings.
        ca: CAs of the issuer in PEM format; "": those of the system.

    Attributes:
        failure: Error of the last exchange, for the log and for operators; "" if it succeeded.
        has_refused: A login has failed for that reason, and no exchange has succeeded since.
    """

    def __init__(
        self, session: Callable[[], aiohttp.ClientSession], proxies: Proxies, ca: str
    ) -> None:
        self.failure = self._route = ""
        self.has_refused = False
        self._proxies = proxies
        self._session = session
        self._ca = ca
        self._tls: ssl.SSLContext | None = None
        self._loading = asyncio.Lock()
        self._waiting = 0

    def error(self) -> IssuerDown:
        """Return the error of a login that can't be verified now."""
        return Unavailable(self.failure)

    @asynccontextmanager
    async def waiting(self) -> AsyncIterator[None]:
        """Limit the wait of a login. Raises `TimeoutError`, or `IssuerDown` if too many wait."""
        if self._waiting >= WAITING_MAX:
            raise Unavailable(f"{self._waiting} logins wait for it")
        self._waiting += 1
        try:
            async with asyncio.timeout(FETCH_S):
                yield
        finally:
            self._waiting -= 1

    @contextmanager
    def exchange(self) -> Iterator[None]:
        """Record the result of some requests. Each failure in the block raises `IssuerDown`."""
        try:
            yield
        except (aiohttp.ClientError, OSError, ValueError, msgspec.DecodeError) as error:
            self.failure = cause_of(error) + self._route
            if (details := str(getattr(error, "os_error", "") or error)[:256]) not in self.failure:
                self.failure += f": {details}"
            raise self.error() from None
        self.failure = ""
        self.has_refused = False

    async def tls(self) -> ssl.SSLContext:
        """Return the TLS settings. Raises `ValueError` for invalid CAs."""
        async with self._loading:
            try:
                if self._tls is None:
                    self._tls = await asyncio.to_thread(client_context, ca_text=self._ca)
            except ssl.SSLError:
                raise Unusable("the CA certificate is not in PEM format") from None
            return self._tls

    async def request[T](
        self,
        method: str,
        url: str,
        kind: type[T],
        *,
        json: object = None,
        headers: Mapping[str, str] | None = None,
    ) -> T:
        """Return the JSON of a response, within `exchange`.

        A request without `headers`, and so without credentials, follows redirects within its host.
        """
        target = URL(url)
        for _ in range(1 + REDIRECTS_MAX):
            tls = await self.tls() if target.scheme == "https" else True
            options = self._routed(target, headers or {})
            sent = self._session().request(
                method, target, json=json, ssl=tls, allow_redirects=False, **options
            )
            async with asyncio.timeout(FETCH_S), sent as response:
                if headers or response.status not in (301, 302, 303, 307, 308):
                    return JsonDecoder[T](kind).decode(await _body(response))
                target = _redirected(target, response.headers.get("Location", ""))
        raise Unusable(f"it redirects more than {REDIRECTS_MAX} times")

    def _routed(self, url: URL, headers: Mapping[str, str]) -> dict[str, Any]:
        """Return aiohttp's options for the proxy and the headers, and note the route for errors."""
        self._route = ""
        if (proxy := self._proxies.of(url)) is None:
            return {"headers": headers}
        if proxy.url is None:
            raise Unusable(f"the server's {proxy.variable} is no URL such as http://proxy:3128")
        self._route = f" (through the proxy {proxy.url} of {proxy.variable})"
        if url.scheme == "https":  # the issuer reads the headers inside the tunnel
            return {"proxy": proxy.url, "headers": headers, "proxy_headers": proxy.headers}
        return {"proxy": proxy.url, "headers": {**headers, **proxy.headers}}


async def _body(response: aiohttp.ClientResponse) -> bytearray:
    """Read a response. Raises `Unusable` for an error status, or if it is too large."""
    if response.status not in (200, 201):
        error = Missing if response.status == 404 else Unusable
        raise error(f"status {response.status} for {response.method} {response.url.path}")
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > RESPONSE_BYTES_MAX:
            raise Unusable(f"its response is larger than {RESPONSE_BYTES_MAX} bytes")
    return body


def _redirected(url: URL, location: str) -> URL:
    """Return the target of a redirect. Raises `Unusable` if it leaves the host, or TLS."""
    target = url.join(URL(location))
    if target.host != url.host or target.scheme not in (url.scheme, "https"):
        raise Unusable(f"it redirects to {target.origin()}: another host, or no HTTPS")
    return target


def cause_of(error: Exception) -> str:
    """Describe a failure in a few words."""
    if isinstance(error, Unusable):
        return str(error)[:256]
    if isinstance(error, TimeoutError):
        return f"no response within {FETCH_S:g} s"
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return f"status {error.status} for CONNECT"
    return next((text for kind, text in _CAUSES if isinstance(error, kind)), "invalid data")
