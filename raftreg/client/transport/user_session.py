"""Requests through an aiohttp session that a program has given to its client.

Only such a client imports this module, and with it aiohttp.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

import aiohttp
from yarl import URL

from raftreg.client.tls import ClientTls
from raftreg.client.transport.connection import Answer, MalformedHead
from raftreg.client.transport.request import SAFE_METHODS, Request, failure_of


@asynccontextmanager
async def open_in(
    session: aiohttp.ClientSession, base: str, request: Request, tls: ClientTls, connect_s: float
) -> AsyncIterator[Answer]:
    """Send a request as `HttpTransport.open` does. TLS is as the session has it."""
    try:
        response = await session.request(
            request.method,
            URL(base + request.target, encoded=True),
            headers=request.headers,
            data=request.body,
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=connect_s),
            middlewares=() if request.method in SAFE_METHODS else (SendOnce(),),
        )
    except (aiohttp.ClientError, OSError, ValueError) as error:
        cause, connected = _cause(error)
        raise failure_of(cause, base, tls, connected=connected) from error
    # Closes the connection, unless the whole body was read: then it is in the pool again.
    with closing(response):
        yield _SessionAnswer(response)


def _cause(error: Exception) -> tuple[Exception, bool]:
    """Return the error below one of aiohttp, and whether there was a connection."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return error.certificate_error, False
    if isinstance(error, aiohttp.ClientConnectorError):
        return error.os_error, False
    if isinstance(error, aiohttp.ClientResponseError):
        return MalformedHead(error.message), True
    return error, not isinstance(error, aiohttp.ConnectionTimeoutError)


class SendOnce:
    """aiohttp middleware for one request that prevents aiohttp from sending it again.

    aiohttp repeats a PUT or DELETE when the connection breaks, and reports only the second result:
    a definite failure could hide a first request that took effect.
    """

    def __init__(self) -> None:
        self._failure: Exception | None = None

    async def __call__(
        self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        """Send the request; the second time, raise the error of the first time."""
        if self._failure is not None:
            raise self._failure
        try:
            return await send(request)
        except Exception as error:
            self._failure = error
            raise


class _SessionAnswer:
    """A response of aiohttp as `Answer` and `Content`."""

    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self.status, self.headers, self.content = response.status, response.headers, self
        self._body = response.content

    async def readany(self) -> bytes:
        """See `Content`."""
        try:
            return await self._body.readany()
        except aiohttp.ClientError as error:
            raise ConnectionError(str(error) or type(error).__name__) from error
