"""The agent's links to servers, which carry all its requests (`raftreg.http.link`, ADR 27).

A TLS handshake costs a server as much as some hundred renewals. So a link is dialled in the
background and outlives the requests that wait for it, a late response closes only its stream, and
the agents of a large fleet spread their dials over time (`DialPacer`).

An address may lead to another cluster at any time. So a dial ends with the question who has
answered, before any request or token is sent.
"""

import asyncio
import contextlib
import math
import socket
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from random import Random
from typing import Final, cast
from urllib.parse import urlsplit

from raftreg.client.failures import classify
from raftreg.client.http import HttpTransport, keepalive_socket
from raftreg.client.tls import ClientTls
from raftreg.client.transport.hedge import Hedge, Late
from raftreg.client.transport.request import Request
from raftreg.core.expiry.hold import SMALL_FLEET
from raftreg.errors import RaftregError
from raftreg.http.link import ALIVE, ALIVE_EVERY_S, Factory, Link, upgrade_request
from raftreg.runtime import resolver
from raftreg.runtime.clock import Clock
from raftreg.runtime.futures import outcome_of
from raftreg.runtime.tracebacks import without_frames
from raftreg.schema.servers import IDENTITY_PATH, Identity
from raftreg.tls.transport import TlsChannel, TlsTransport

#: Time limit for the TCP connection, and for the whole dial: a busy server queues handshakes.
CONNECT_S: Final = 1.0
DIAL_S: Final = 30.0
#: A load balancer may have passed a dial to a lost server. So a further connection is tried beside
#: it after this time, plus `spread_s`. The time doubles.
REDIAL_S: Final = 1.0
_CONNECTIONS_MAX: Final = 5
#: A link that has not answered for this long is replaced, if the server answers a new one first.
STALLED_S: Final = 0.7
#: The agent is served if a link has received something within this time.
SERVED_S: Final = 1.5
#: A server without links, or behind a proxy that passes none, is asked again after this time.
WITHOUT_LINK_S: Final = 60.0
#: A link that the agent does not keep is closed after this time without a stream.
UNUSED_S: Final = 45.0
#: Dials that a large fleet makes in a second, apart from those of agents that are not served.
DIALS_PER_S: Final = 200
SPREAD_MAX_S: Final = 60
_HEAD_BYTES_MAX: Final = 16 * 1024
_IDENTITY_BYTES_MAX: Final = 64 * 1024
#: Statuses of an agent, and of a proxy that passes only some routes.
_WITHOUT_IDENTITY: Final = (HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN)

#: Returns a socket that is connected to a host and port. Raises `OSError`.
Connect = Callable[[str, int], Awaitable[socket.socket]]


def spread_s(hosts: int) -> int:
    """Return the seconds over which a fleet of this size spreads the dials that can wait."""
    return 0 if hosts <= SMALL_FLEET else min(hosts // DIALS_PER_S, SPREAD_MAX_S)


class DialPacer:
    """Decides when an agent may dial. Pure.

    After a dial, and after the loss of a link, the next dial waits for a random part of `spread_s`.
    An agent that is not served, and has no dial under way, never waits.

    If an agent had no link, the whole fleet may be without one. Servers take the newest handshake
    first, so a dial for a reserve would overtake those agents. It waits for `spread_s` more.

    Args:
        rng: Source of the waits.

    Attributes:
        spread_s: See `spread_s`.
    """

    def __init__(self, rng: Random) -> None:
        self.spread_s = 0
        self._rng = rng
        self._next_s = self._reserve_s = -math.inf
        #: The dials under way, with the time at which another one may begin beside them.
        self._dials: dict[str, float] = {}

    def allows(self, now_s: float, *, is_served: bool, is_reserve: bool = False) -> bool:
        """Return whether a dial may begin now."""
        if any(now_s < next_s for next_s in self._dials.values()):
            return False
        return now_s >= (self._reserve_s if is_reserve else self._next_s) or not is_served

    def began(self, url: str, now_s: float) -> None:
        """Record the start of a dial."""
        self._dials[url] = self._later(now_s)

    def ended(self, url: str) -> None:
        """Record the end of a dial."""
        del self._dials[url]

    def links_changed(self, now_s: float, *, is_first: bool = False) -> None:
        """Record that a link was opened or lost. Before a first one, the agent was not served."""
        self._next_s = self._later(now_s)
        self._reserve_s = self._next_s + (self.spread_s if is_first else 0)

    def _later(self, now_s: float) -> float:
        return now_s + self._rng.random() * self.spread_s


@dataclass(slots=True)
class _Open:
    """An open link, and what was seen of it. Times are monotonic seconds."""

    link: Link
    heard_s: float
    used_s: float
    alive_s: float
    received_total: int = 0
    #: Time of the first request for a stream after which nothing has arrived.
    asked_s: float = math.inf

    def look(self, now_s: float) -> None:
        """Note whether something has arrived since the last look."""
        if self.link.received_total != self.received_total:
            self.received_total = self.link.received_total
            self.heard_s, self.asked_s = now_s, math.inf

    def is_stalled(self, now_s: float) -> bool:
        """Return whether a request for a stream has had no response for `STALLED_S`."""
        self.look(now_s)
        return now_s - self.asked_s >= STALLED_S


class Links:
    """The links of an agent, by the URL of their server. A `Tunnel` for its clients.

    Args:
        tls: TLS of connections to servers.
        clock: Source of time.
        rng: Source of jitter.
        connect: Opens TCP connections; None: `connect_tcp`.

    Attributes:
        pacer: Decides when to dial.
        on_change: Called when a link was opened or lost.
        is_current: Returns whether a linked server shows that it hears the leader. In a large fleet
            a request then dials no other server: a slow cluster must not get more handshakes.
        hears_leader: The same, but a late beat is accepted. A further link is only a reserve then.
        admits: Returns whether the server that has answered a dial to a URL may be used.
        dials_total: Number of dials.
    """

    def __init__(
        self, tls: ClientTls, clock: Clock, rng: Random, connect: Connect | None = None
    ) -> None:
        self.pacer = DialPacer(rng)
        self.on_change: Callable[[], None] = lambda: None
        self.is_current: Callable[[], bool] = lambda: False
        self.hears_leader: Callable[[], bool] = lambda: False
        self.admits: Callable[[str, Identity], bool] = lambda _url, _identity: True
        self.dials_total = 0
        self._tls = tls
        self._clock = clock
        self._connect = connect or connect_tcp
        self._open: dict[str, _Open] = {}
        self._dials: dict[str, asyncio.Task[Exception | None]] = {}
        self._without_link_until_s: dict[str, float] = {}
        self._tasks: asyncio.TaskGroup | None = None

    def start(self, tasks: asyncio.TaskGroup) -> None:
        """Begin to dial. Before that, and after `close`, requests get connections of their own."""
        self._tasks = tasks

    @property
    def count(self) -> int:
        """Number of open links."""
        return len(self._open)

    @property
    def is_in_large_fleet(self) -> bool:
        """True above `SMALL_FLEET` hosts. After a restart this is known before the view is."""
        return self.pacer.spread_s > 0

    @property
    def awaits_first(self) -> bool:
        """True while there is a dial and no link, so that no request reaches a server."""
        return bool(self._dials) and not self._open

    def is_open(self, url: str) -> bool:
        """Return whether there is a link to a server, even a stalled one."""
        return url in self._open

    def __contains__(self, url: str) -> bool:
        """Return whether there is a link to a server that is not stalled."""
        known = self._open.get(url)
        return known is not None and not known.is_stalled(self._clock.monotonic())

    def streams(self, url: str) -> int:
        """Return the number of open streams to a server."""
        return len(self._open[url].link.streams) if url in self._open else 0

    def drop(self, url: str) -> None:
        """Close the link to a server, if there is one."""
        if url in self._open:
            self._open[url].link.transport.abort()

    def drop_all(self) -> None:
        """Close all links, so that each server has to be admitted again."""
        self._without_link_until_s.clear()
        for url in self._open:
            self.drop(url)

    async def open(self, url: str, factory: Factory) -> asyncio.Protocol | None:
        """Open a stream to a server; see `Tunnel.open`."""
        if self._is_plain(url):
            return None
        if not (self.is_in_large_fleet and self._open and self.is_current()):
            self.dial(url)
        dial = self._dials.get(url)
        if url not in self._open:
            if dial is None:
                raise ConnectionRefusedError("not tried yet: connections to servers are paced")
            await asyncio.wait([dial])  # a request that gives up leaves the dial running
            if not dial.cancelled() and (error := dial.result()):
                raise error
        known = self._open.get(url)
        if known is None:
            return None
        known.look(now_s := self._clock.monotonic())
        known.asked_s, known.used_s = min(known.asked_s, now_s), now_s
        return await known.link.open(factory)

    def dial(self, url: str) -> None:
        """Begin to dial a server, unless it needs no dial, or the pacer lets it wait."""
        if url in self or url in self._dials or self._is_plain(url):
            return
        now_s = self._clock.monotonic()
        is_served = self._is_served(now_s)
        if self.pacer.allows(now_s, is_served=is_served, is_reserve=self.hears_leader()):
            assert self._tasks is not None
            self.dials_total += 1
            self.pacer.began(url, now_s)
            dial = self._dials[url] = self._tasks.create_task(self._try_dial(url), name="link")
            dial.add_done_callback(lambda _: self._dialled(url))

    def failed(self, url: str) -> None:
        """Ask a server for a link again: it may restart with another version. See `Tunnel`."""
        self._without_link_until_s.pop(url, None)

    def tend(self, kept: Collection[str]) -> None:
        """Keep the links to some servers open, and close other links that are not used.

        Call this about every second.
        """
        now_s = self._clock.monotonic()
        for url, known in self._open.items():
            if not known.is_stalled(now_s) and url in self._dials:
                self._dials[url].cancel()  # its replacement is not needed
            if known.link.streams or url in kept:
                known.used_s = now_s
            if now_s - known.used_s >= UNUSED_S:
                known.link.transport.close()
            elif now_s - known.alive_s >= ALIVE_EVERY_S:
                known.alive_s = now_s
                known.link.send(ALIVE, 0)

    async def close(self) -> None:
        """Close all links."""
        self._tasks = None
        dials = list(self._dials.values())
        for dial in dials:
            dial.cancel()
        self.drop_all()
        await asyncio.gather(asyncio.sleep(0), *dials, return_exceptions=True)

    def _is_plain(self, url: str) -> bool:
        until_s = self._without_link_until_s.get(url, -math.inf)
        return self._tasks is None or self._clock.monotonic() < until_s

    def _is_served(self, now_s: float) -> bool:
        for known in self._open.values():
            known.look(now_s)
        return any(now_s - known.heard_s < SERVED_S for known in self._open.values())

    def _dialled(self, url: str) -> None:
        del self._dials[url]
        self.pacer.ended(url)

    async def _try_dial(self, url: str) -> Exception | None:
        """Dial, and return the error for the requests that wait."""
        wait_s = REDIAL_S + self.pacer.spread_s
        hedge = Hedge(self._dial, lambda _: False, _CONNECTIONS_MAX)
        try:
            async with asyncio.timeout(DIAL_S), hedge:
                while True:
                    with contextlib.suppress(Late):
                        await hedge.add(url, wait_s)
                        return None
                    wait_s *= 2
        except (OSError, ValueError, RaftregError) as error:
            return without_frames(error)

    async def _dial(self, url: str) -> None:
        """Open a link, or note that the server has none.

        Raises:
            OSError: The server can't be reached, does not say who it is, or is not admitted.
        """
        parts = urlsplit(url)
        assert parts.hostname is not None
        assert parts.port is not None
        upgrade = _Upgrade(parts.netloc)
        first: asyncio.Protocol = upgrade
        if parts.scheme == "https":
            name = self._tls.server_name or parts.hostname
            channel = TlsChannel(self._tls.context(), server=False, name=name)
            first = TlsTransport(channel, lambda: upgrade)
        with contextlib.ExitStack() as on_failure:
            sock = await self._connect(parts.hostname, parts.port)
            raw, _ = await asyncio.get_running_loop().create_connection(lambda: first, sock=sock)
            on_failure.callback(raw.abort)
            if isinstance(first, TlsTransport):
                await outcome_of(first.ready)
            transport = await upgrade.done
            link = None if transport is None else Link(transport, partial(self._lost, url))
            await self._admit(url, link)
            now_s = self._clock.monotonic()
            if link is None:
                self._without_link_until_s[url] = now_s + WITHOUT_LINK_S
            elif link.transport.is_closing():
                raise ConnectionResetError("the server has closed the connection")
            elif url not in self:
                on_failure.pop_all()
                self._use(url, link, now_s)

    async def _admit(self, url: str, link: Link | None) -> None:
        """Ask the server of a new link, or one without links, who it is. Raises as `_dial`."""
        http = HttpTransport(
            connect_timeout_s=DIAL_S,
            connections_max=1,
            tls=self._tls,
            session=None,
            tunnel=None if link is None else _OneLink(link),
        )
        # Idempotent, or it would have `Connection: close` and miss the server's fast path.
        request = Request(
            method="GET", path=IDENTITY_PATH, idempotent=True, body_bytes_max=_IDENTITY_BYTES_MAX
        )
        try:
            response = await http.send(url, request)
            if response.status in _WITHOUT_IDENTITY:
                return
            if response.status != HTTPStatus.OK:
                raise classify(response.status, response.body, response.headers)
            identity: Identity = response.json(Identity)
        except RaftregError as error:  # the requests that wait for this dial have had no effect
            raise ConnectionRefusedError(error.message.removeprefix(f"{url}: ")) from None
        finally:
            await http.close()
        if not self.admits(url, identity):
            whose = "another cluster" if identity.cluster else "no cluster yet"
            raise ConnectionRefusedError(f"the server belongs to {whose}")

    def _use(self, url: str, link: Link, now_s: float) -> None:
        self.pacer.links_changed(now_s, is_first=not self._is_served(now_s))
        self.drop(url)  # a stalled one
        self._open[url] = _Open(link, now_s, now_s, now_s)
        self.on_change()

    def _lost(self, url: str, link: Link) -> None:
        known = self._open.get(url)
        if known is not None and known.link is link:
            del self._open[url]
            self.pacer.links_changed(self._clock.monotonic())
            self.on_change()


@dataclass(frozen=True, slots=True)
class _OneLink:
    """A `Tunnel` of one link."""

    link: Link

    async def open(self, url: str, factory: Factory) -> asyncio.Protocol:
        del url
        return await self.link.open(factory)

    def failed(self, url: str) -> None:
        del url


class _Upgrade(asyncio.Protocol):
    """Asks a server for a link.

    Args:
        authority: "host:port" of the server.

    Attributes:
        done: The transport of the link; None if the server answers anything else. Fails with an
            `OSError` if the connection ends before.
    """

    def __init__(self, authority: str) -> None:
        self._authority = authority
        self._head = b""
        self.done: asyncio.Future[asyncio.Transport | None]
        self.done = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.write(upgrade_request(self._authority))

    def data_received(self, data: bytes) -> None:
        if self.done.done():
            return
        self._head += data
        if not b"HTTP/1.1 101 ".startswith(self._head[:13]) or len(self._head) > _HEAD_BYTES_MAX:
            self.done.set_result(None)
        elif self._head.endswith(b"\r\n\r\n"):
            self.done.set_result(self._transport)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.done.done():
            closed = ConnectionResetError("the server has closed the connection")
            self.done.set_exception(exc if isinstance(exc, OSError) else closed)
            self.done.exception()  # marks it as retrieved: the dial may have been cancelled


async def connect_tcp(host: str, port: int) -> socket.socket:
    """Connect to the first address of a host that answers; see `Connect`."""
    return await resolver.connect(host, port, CONNECT_S, keepalive_socket)
