"""The real client of an agent, with its retries and time limits, on cheaper connections."""

import asyncio
import gzip
from collections.abc import Sequence
from random import Random
from typing import cast

from bench.fleet.network import CLOCK, Network
from bench.fleet.wire import Wire, encode, headers_of, status_of
from raftreg.client.api import RegistryClient
from raftreg.client.http import IDLE_S, HttpTransport, Response
from raftreg.client.tls import ClientTls
from raftreg.client.transport.request import Request
from raftreg.errors import ConnectionLost, Unreachable
from raftreg.remote.links import CONNECT_S


class _Reply:
    """Collects a response; see `Receiver`."""

    def __init__(self) -> None:
        self.head = self.body = b""
        self.is_complete: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    def began(self, head: bytes) -> None:
        self.head = head

    def received(self, part: bytes) -> None:
        self.body += part

    def ended(self, *, is_complete: bool) -> None:
        if not self.is_complete.done():
            self.is_complete.set_result(is_complete)


class WireTransport:
    """The connections of a client; see `HttpTransport` for the methods without a docstring.

    Args:
        network: Opens them.

    Attributes:
        last: The request that was sent last; None before the first.
    """

    def __init__(self, network: Network) -> None:
        self.last: Request | None = None
        self._network = network
        self._idle: dict[str, tuple[Wire, asyncio.TimerHandle]] = {}

    def idle(self, url: str) -> Wire | None:
        """Take the idle connection to a server; None if there is none."""
        if url not in self._idle:
            return None
        wire, timer = self._idle.pop(url)
        timer.cancel()
        return None if wire.transport.is_closing() else wire

    async def acquire(self, url: str) -> Wire:
        """Return an idle connection to a server, or a new one.

        Raises:
            Unreachable: The server can't be reached.
        """
        if wire := self.idle(url):
            return wire
        try:
            async with asyncio.timeout(CONNECT_S):
                return await self._network.open(url)
        except OSError as error:
            raise Unreachable(f"{url}: {error}") from None

    def release(self, url: str, wire: Wire) -> None:
        """Keep a connection for the next request."""
        if url in self._idle:
            wire.close()
        else:
            self._idle[url] = wire, asyncio.get_running_loop().call_later(IDLE_S, wire.close)

    async def send(self, base: str, request: Request) -> Response:  # noqa: D102
        self.last = request
        wire, reply = await self.acquire(base), _Reply()
        wire.send(encode(base, request), reply)
        try:
            is_complete = await reply.is_complete
        except asyncio.CancelledError:
            wire.close()
            raise
        if not is_complete:
            raise ConnectionLost(f"{base}: the connection broke")
        self.release(base, wire)
        headers = headers_of(reply.head)
        is_packed = headers.get("Content-Encoding") == "gzip"
        body = gzip.decompress(reply.body) if is_packed else reply.body
        return Response(status=status_of(reply.head), headers=headers, body=body, address=base)

    def reopen(self) -> None:  # noqa: D102
        pass

    async def close(self) -> None:  # noqa: D102
        while self._idle:
            wire, timer = self._idle.popitem()[1]
            timer.cancel()
            wire.close()


class WireClient(RegistryClient):
    """A client of a simulated agent.

    Args:
        urls: URLs of the servers.
        wires: Its connections.
        tls: TLS of the agent.
        rng: Source of jitter and ids.
        attempt_s, hedges: See `attempt_timeout_s` and `hedges` of `RegistryClient`.
    """

    def __init__(
        self,
        urls: Sequence[str],
        wires: WireTransport,
        tls: ClientTls,
        rng: Random,
        attempt_s: float | None = None,
        hedges: int = 0,
    ) -> None:
        super().__init__(
            urls,
            token="",
            tls=tls,
            clock=CLOCK,
            rng=rng,
            attempt_timeout_s=attempt_s,
            hedges=hedges,
        )
        self._wires = wires
        self._transport = cast(HttpTransport, wires)
