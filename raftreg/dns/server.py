"""DNS sockets: UDP and TCP on the same port."""

import asyncio
import socket
from collections.abc import Callable, Iterator, Sequence
from random import Random

from prometheus_client import CollectorRegistry

from raftreg.config import DnsSettings, join_host_port
from raftreg.config.binding import listen_on_all, listening_sockets
from raftreg.config.descriptors import descriptor_limit
from raftreg.core.catalog.table import Catalog
from raftreg.dns import datagram
from raftreg.dns.backends import Backends
from raftreg.dns.missed_names import MissedNames
from raftreg.dns.responder import Responder
from raftreg.dns.stream import QUERY_BYTES_MAX, Stream
from raftreg.errors import ConfigurationError
from raftreg.listening.acceptor import Acceptor
from raftreg.listening.turns import StepQueue
from raftreg.problems import Problem
from raftreg.problems.thresholds import Failures
from raftreg.runtime.clock import Clock

PORT_TRIES = 20
_BACKLOG = 4096
#: This many waiting datagrams are a sign of overload.
_BEHIND_MIN = 512


class DnsServer:
    """Answers DNS queries from a view of the catalog.

    Args:
        view: Returns the current catalog.
        settings: DNS settings.
        host: Address to listen on, or several.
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
        host: str | Sequence[str],
        port: int,
        clock: Clock,
        rng: Random,
        registry: CollectorRegistry | None = None,
        backends: Backends = Backends(),  # noqa: B008 (frozen)
    ) -> None:
        self._settings = settings
        self._hosts = (host,) if isinstance(host, str) else tuple(host)
        self.port = port
        self._responder = Responder(view, settings, backends, clock, rng)
        self._view, self._missed = view, MissedNames(clock.monotonic)
        self._blocked = Failures[None](clock.monotonic)
        self._behind = Failures[None](clock.monotonic)
        self._streams: dict[Stream, None] = {}  # the oldest first
        self._steps = StepQueue(clock.monotonic)
        #: Each connection takes a file descriptor, and the log needs some, too.
        self._streams_max = min(settings.tcp_connections_max, descriptor_limit() // 8)
        self._udp: list[datagram.UdpListener] = []
        self._tcp: list[Acceptor] = []
        if registry is not None:
            registry.register(self._responder.counts)

    @property
    def address(self) -> str:
        """The addresses with their port, for the log."""
        return " ".join(join_host_port(host, self.port) for host in self._hosts)

    def look(self) -> None:
        """Collect the facts for `problems`. Call this every few seconds."""
        domains = self._settings.domain, self._settings.alt_domain
        self._missed.look(self._view(), self._responder.sample.take(), domains)
        # One address is enough: a host may have no IPv6 on its loopback.
        are_reached = [each.probe() for each in self._udp] or [True]
        self._blocked.note(None, "" if any(are_reached) else "blocked")
        is_behind = any(len(each.backlog) >= _BEHIND_MIN for each in self._udp)
        self._behind.note(None, "behind" if is_behind else "")

    def problems(self) -> Iterator[Problem]:
        """Yield the lasting failures of lookups, of the port and of the present recursors."""
        yield from self._missed.problems()
        yield from self._responder.recursors.problems()
        if self._behind.lasting():
            yield Problem(
                "dns_overloaded",
                "DNS gets more queries than it can answer.",
                "Find the program that sends them, or let resolvers cache: dns.service_ttl_s.",
                warning=True,
            )
        if self._blocked.lasting():
            yield Problem(
                "dns_port_blocked",
                f"No datagram reaches DNS at {self.address}, not even from this process.",
                f"Allow UDP port {self.port} in the firewall of that host.",
            )

    async def start(self) -> None:
        """Open the sockets.

        Raises:
            ConfigurationError: An address can't be listened on, or a recursor is this very server.
        """
        await self._responder.start()
        try:
            await self._listen()
            for host in self._hosts:
                self._responder.recursors.refuse_self(host, self.port)
        except BaseException:
            await self.stop()
            raise

    def configure(self, settings: DnsSettings) -> None:
        """Answer by other settings; those of TCP connections stay. See `Responder.configure`."""
        self._responder.configure(settings, [(host, self.port) for host in self._hosts])

    async def _listen(self) -> None:
        """Bind TCP and UDP to the same port. Any free port is tried `PORT_TRIES` times.

        A free port is chosen first: the system would give each address of a host name another one.
        """
        for last in range(PORT_TRIES - 1, -1, -1):
            port = self.port or _free_port()
            try:
                self.port = await listen_on_all("DNS", self._hosts, port, self._listen_on)
            except ConfigurationError:
                if self.port or not last:
                    raise
                await self._close()  # another program has the port now, or has it for UDP
            else:
                return

    async def _listen_on(self, host: str, port: int) -> int:
        """Listen for TCP and UDP on one address, and return the port. Raises `OSError`."""
        tcp = await listening_sockets(host, port, _BACKLOG)
        try:
            self._udp += datagram.listen(self._responder, port, tcp)
        except OSError:
            for sock in tcp:
                sock.close()
            raise
        self._tcp += (
            Acceptor(it, self._protocol, lambda _: None, descriptor_limit()) for it in tcp
        )
        return port

    async def stop(self) -> None:
        """Close the sockets and cancel the queries in progress."""
        await self._close()
        for stream in list(self._streams):
            stream.abort()
        await self._responder.stop()
        await asyncio.sleep(0)  # asyncio closes sockets in the next turn of the loop

    async def _close(self) -> None:
        """Close the listening sockets."""
        udp, tcp, self._udp, self._tcp = self._udp, self._tcp, [], []
        for each in udp:
            each.close()
        for acceptor in tcp:
            await acceptor.close()

    def _protocol(self) -> asyncio.Protocol:
        """Return the protocol of a new TCP connection."""
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(QUERY_BYTES_MAX), self._connected)

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve a TCP connection. At the limit it replaces the oldest one (RFC 7766, 6.2.3)."""
        if len(self._streams) >= self._streams_max:
            oldest = next(iter(self._streams))
            del self._streams[oldest]
            oldest.abort()
        stream = Stream(
            reader,
            writer,
            self._responder,
            self._steps,
            idle_s=self._settings.tcp_idle_s,
            queries_max=self._settings.tcp_queries_max,
        )
        self._streams[stream] = None
        try:
            await stream.serve()
        finally:
            self._streams.pop(stream, None)


def _free_port() -> int:
    """Return a TCP port that no program uses now."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port
