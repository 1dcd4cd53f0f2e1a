"""WebSocket connections to services."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from socket import SHUT_RDWR

import aiohttp

from raftreg.dataplane.client.call import ClientCall
from raftreg.dataplane.client.connection_pools import TargetPool
from raftreg.dataplane.client.request import Request, server_name
from raftreg.dataplane.long_connections import LongConnection, LongConnections
from raftreg.errors import BadStatus
from raftreg.mesh.steps import Send, Substitute
from raftreg.mesh.types import SWITCHED


class WebSocketRequest(Request):
    """Request that opens a WebSocket.

    Attributes:
        socket: The connection; None until it is open.
        refused_status: HTTP status of a response that refused the WebSocket; 0 without one.
    """

    socket: aiohttp.ClientWebSocketResponse | None = None
    refused_status: int = 0
    _refused_headers: Mapping[str, str] | None = None

    @property
    def response_headers(self) -> Mapping[str, str]:
        """Headers of the last attempt's refusal; empty without one."""
        return self._refused_headers or {}

    async def send_head(self, pool: TargetPool, step: Send, left_s: float) -> int:
        """Open the WebSocket; return status 101, or that of the refusal."""
        self._refused_headers = None
        try:
            async with asyncio.timeout(min(step.timeout_s, left_s)):
                self.socket = await pool.session.ws_connect(
                    self.url_for(step),
                    headers=self.headers_for(step, left_s),
                    ssl=await pool.tls(step),
                    server_hostname=server_name(step),
                )
        except aiohttp.WSServerHandshakeError as error:
            self.refused_status, self._refused_headers = error.status, error.headers
            return error.status
        return SWITCHED


async def open_websocket(
    call: ClientCall, watched: LongConnections
) -> aiohttp.ClientWebSocketResponse:
    """Make attempts until the WebSocket is open.

    Args:
        call: Call with a `WebSocketRequest`.
        watched: Ends the WebSocket when it is due.

    Raises:
        BadStatus: The service answered without opening a WebSocket.
        MeshRefused: There is no response.
    """
    request = call.request
    assert isinstance(request, WebSocketRequest)
    end = await call.decided()
    if request.socket is None:
        status = end.answer.status if isinstance(end, Substitute) else request.refused_status
        raise BadStatus(f"{request.url}: {status}, and no WebSocket", status)
    opened = request.socket

    def abort() -> None:
        if (raw := opened.get_extra_info("socket")) is not None:
            with suppress(OSError, ValueError), raw.dup() as same:  # uvloop's own has no `shutdown`
                same.shutdown(SHUT_RDWR)

    watched.add(LongConnection(request.mesh, call.machine, (opened,), abort))
    return opened
