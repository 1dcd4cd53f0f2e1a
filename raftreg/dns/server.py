"""DNS sockets: UDP and TCP on the same port."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from random import Random

from prometheus_client import CollectorRegistry

from raftreg.clock import Clock
from raftreg.config import DnsSettings
from raftreg.config.descriptors import descriptor_limit
from raftreg.core.catalog import Catalog
from raftreg.dns import datagram
from raftreg.dns.backends import Backends
from raftreg.dns.responder import Responder
from raftreg.dns.stream import QUERY_BYTES_MAX, Stream
from raftreg.listening import stop_accepting

PORT_TRIES = 20


class DnsServer:
    """Answers DNS queries from a view of the catalog.

    Args:
        view: Returns the current catalog.
        settings: DNS settings.
        host: Address to listen on.
        port: Port for UDP and TCP; 0 takes a port that is free for both.
        clock: Gives the serial of SOA records.
        rng: Source of randomness.
        registry: Receives the query metrics; None: they are not exported.
        backends: Sources of data that the view does not hold.

    Attributes:
        port: The actual port, once started.

    Raises:
        ConfigurationError: The address of a recursor is invalid.
    """

    def __init__(
        self,
        view: Callable[[], Catalog],
        settings: DnsSettings,
        *,
        host: str,
        port: int,
        clock: Clock,
        rng: Random,
        registry: CollectorRegistry | None = None,
        backends: Backends = Backends(),  # noqa: B008 (frozen)
    ) -> None:
        self._settings = settings
        self._host = host
        self.port = port
        self._responder = Responder(view, settings, backends, clock, rng)
        self._streams: set[Stream] = set()
        #: Each connection takes a file descriptor, and the log needs some, too.
        self._streams_max = min(settings.tcp_connections_max, descriptor_limit() // 8)
        self._udp: list[datagram.UdpListener] = []
        self._tcp: asyncio.Server | None = None
        if registry is not None:
            registry.register(self._responder.counts)

    async def start(self) -> None:
        """Open the sockets.

        Raises:
            OSError: The address can't be listened on.
            ConfigurationError: A recursor is this very server.
        """
        await self._responder.start()
        try:
            await self._listen()
            self._responder.recursors.refuse_self(self._host, self.port)
        except BaseException:
            await self.stop()
            raise

    async def _listen(self) -> None:
        """Bind TCP and UDP to the same port. Any free port is tried `PORT_TRIES` times.

        A free port is chosen first: the system would give each address of a host name another one.
        """
        for last in range(PORT_TRIES - 1, -1, -1):
            port = self.port or _free_port()
            tcp: asyncio.Server | None = None
            try:
                tcp = await asyncio.start_server(
                    self._connected, self._host, port, limit=QUERY_BYTES_MAX, backlog=256
                )
                self._udp = datagram.listen(self._responder, port, tcp.sockets)
            except OSError:
                if tcp is not None:
                    tcp.close()
                if self.port or not last:
                    raise
                continue  # another program has the port now, or has it for UDP
            self._tcp, self.port = tcp, port
            return

    async def stop(self) -> None:
        """Close the sockets and cancel the queries in progress."""
        for udp in self._udp:
            udp.close()
        self._udp = []
        if self._tcp is not None:
            await stop_accepting([self._tcp])
        for stream in list(self._streams):
            stream.abort()
        await self._responder.stop()
        if self._tcp is not None:
            await self._tcp.wait_closed()
        self._tcp = None

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve a TCP connection. It is closed at once if there are too many."""
        if len(self._streams) >= self._streams_max:
            writer.transport.abort()
            return
        stream = Stream(
            reader,
            writer,
            self._responder,
            idle_s=self._settings.tcp_idle_s,
            queries_max=self._settings.tcp_queries_max,
        )
        self._streams.add(stream)
        try:
            await stream.serve()
        finally:
            self._streams.discard(stream)


def _free_port() -> int:
    """Return a TCP port that no program uses now."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port
