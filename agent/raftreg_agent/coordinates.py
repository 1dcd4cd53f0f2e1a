"""Network coordinate of this host: measured by pings of servers, reported when it moved.

A round pings a few servers by `/v1/internal/ping`. The shortest of three requests on one connection
counts, since delays of processes only add to the network's round-trip time. Rounds are frequent at
first, so that a new host soon has a good coordinate, and rare later.

The coordinate is reported (`Reporting`) if a server does not have it, or if it has moved. A new
host reports soon, as other hosts compute with it. Later a report waits the longer, the smaller the
move is: jitter moves a coordinate in every round, and each report is a write on all servers.

Above `SMALL_FLEET` hosts all intervals grow with the fleet, so the load of the servers does not.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from random import Random
from typing import Protocol

import msgspec
import structlog

from raftreg.client.api import RegistryClient
from raftreg.client.http import Tunnel
from raftreg.client.tls import ClientTls
from raftreg.core.catalog.table import Catalog
from raftreg.core.coordinates.vivaldi import Position
from raftreg.core.expiry.hold import SMALL_FLEET
from raftreg.errors import BadAnswer, RaftregError
from raftreg.model import SERVER_SERVICE, Coordinate
from raftreg.runtime.clock import Clock
from raftreg.schema.coordinate_json import coord_json
from raftreg.schema.servers import HTTP_META
from raftreg_agent.cluster.server_tls import server_tls
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.parts import Context, Parts

PING_PATH = "/v1/internal/ping"
UPDATE_PATH = "/v1/coordinate/update"
PING_TIMEOUT_S = 2.0
REPORT_TIMEOUT_S = 2.0
PROBES = 3
TARGETS_A_ROUND = 3
TARGETS_MAX = 64
YOUNG_ROUNDS = 16
#: Seconds between rounds: (rounds so far below, seconds). Each is spread by a fifth.
PACE_S = ((4, 1.0), (YOUNG_ROUNDS, 5.0))
SETTLED_PACE_S = 15.0
#: Shortest pace in a large fleet, before it is scaled. The first round is spread over it.
FLEET_PACE_MIN_S = 3.0
SPREAD = 0.2
MOVED_S = 1e-3
STIRRED_S = 50e-6
STIRRED_ERROR = 0.1
#: Time between reports of moves by `MOVED_S`. A move of twice that distance waits half as long.
REPORT_EVERY_S = 600.0
REPORT_YOUNG_EVERY_S = 4.0
#: Rounds in a row that repeat a missing coordinate. Pings have no token, so with access control
#: the servers call it missing for ever.
REPEATS_MAX = 3

log = structlog.get_logger(__name__)


class Pong(msgspec.Struct, frozen=True):
    """Response of a server to a ping.

    Attributes:
        node: Node name of the server.
        coordinate: Its coordinate.
        known: True if it has a coordinate of this host.
        rtt_s: Duration of the shortest request in seconds.
    """

    node: str
    coordinate: Coordinate
    known: bool
    rtt_s: float


class Prober(Protocol):
    """Measures the round-trip time to servers."""

    async def ping(self, address: str) -> Pong:
        """Ping a server.

        Raises:
            RaftregError: It does not answer, or the response is invalid.
        """
        ...

    async def close(self) -> None:
        """Close all connections."""
        ...


class _CoordAnswer(msgspec.Struct, frozen=True, rename="pascal"):
    vec: tuple[float, ...]
    error: float
    adjustment: float
    height: float


class _PingAnswer(msgspec.Struct, frozen=True, rename="pascal"):
    node: str
    coord: _CoordAnswer
    known: bool


class HttpProber:
    """Pings servers over HTTP, each over a connection of its own.

    Args:
        node: Name of this host.
        clock: Source of time.
        rng: Source of ids.
        tls: TLS of the connections.
        tunnel: Carries the connections.
    """

    def __init__(
        self,
        node: str,
        clock: Clock,
        rng: Random,
        tls: ClientTls | None = None,
        tunnel: Tunnel | None = None,
    ) -> None:
        self._tunnel = tunnel
        self._node = node
        self._tls = tls
        self._clock = clock
        self._rng = rng
        self._clients: dict[str, RegistryClient] = {}

    async def ping(self, address: str) -> Pong:
        """See `Prober.ping`."""
        client = await self._client(address)
        shortest_s = math.inf
        for _ in range(PROBES):
            sent_s = self._clock.monotonic()
            response = await client.request(
                "GET",
                PING_PATH,
                params={"node": self._node},
                deadline_s=PING_TIMEOUT_S,
                repeat_s=0.0,
            )
            shortest_s = min(shortest_s, self._clock.monotonic() - sent_s)
        answer: _PingAnswer = response.json(_PingAnswer)
        coordinate = Coordinate(**msgspec.structs.asdict(answer.coord))
        return Pong(answer.node, coordinate, answer.known, shortest_s)

    async def _client(self, address: str) -> RegistryClient:
        """Return the client of a server; create it if needed. At the limit close all others."""
        client = self._clients.get(address)
        if client is None:
            if len(self._clients) >= TARGETS_MAX:
                await self.close()
            client = RegistryClient(
                [address],
                token="",
                connections_max=1,
                tls=self._tls,
                tunnel=self._tunnel,
                clock=self._clock,
                rng=Random(self._rng.random()),
            )
            self._clients[address] = client
        return client

    async def close(self) -> None:
        """See `Prober.close`."""
        clients, self._clients = self._clients, {}
        for client in clients.values():
            await client.close()


class Reporting:
    """Decides when to report the coordinate. Pure.

    Attributes:
        last: The coordinate that was reported last; None before the first report.
    """

    def __init__(self) -> None:
        self.last: Coordinate | None = None
        self._reported_at_s = -math.inf
        self._unknown_rounds = 0

    def is_due(
        self, coordinate: Coordinate, now_s: float, *, known: bool, young: bool, scale: float = 1.0
    ) -> bool:
        """Return whether the coordinate has to be reported. Call it once in each round.

        Args:
            coordinate: The present coordinate.
            now_s: Monotonic seconds.
            known: True if the servers have a coordinate of this host.
            young: True if this host has only begun to measure.
            scale: See `scale_of`.
        """
        self._unknown_rounds = 0 if known else self._unknown_rounds + 1
        if self.last is None or 0 < self._unknown_rounds <= REPEATS_MAX:
            return True
        moved_s, since_s = movement_s(self.last, coordinate), now_s - self._reported_at_s
        if not known and (young or since_s >= REPORT_EVERY_S * scale):
            return True
        if young and moved_s > MOVED_S:
            return since_s >= REPORT_YOUNG_EVERY_S * (scale - 1)
        stirred = moved_s > STIRRED_S or abs(self.last.error - coordinate.error) > STIRRED_ERROR
        every_s = (
            REPORT_YOUNG_EVERY_S if young else REPORT_EVERY_S * MOVED_S / max(moved_s, STIRRED_S)
        )
        return stirred and since_s >= every_s * scale

    def reported(self, coordinate: Coordinate, now_s: float) -> None:
        """Record that a coordinate was reported."""
        self.last, self._reported_at_s = coordinate, now_s


def movement_s(one: Coordinate, other: Coordinate) -> float:
    """Return how far estimates with two coordinates of a host can differ, in seconds."""
    return (
        math.dist(one.vec, other.vec)
        + abs(one.height - other.height)
        + abs(one.adjustment - other.adjustment)
    )


def scale_of(hosts: int) -> float:
    """Return the factor by which intervals are longer in a fleet of this size."""
    return max(1.0, hosts / SMALL_FLEET)


def pace_s(rounds: int, scale: float = 1.0) -> float:
    """Return the seconds until the next round, after this number of rounds."""
    found_s = next((seconds for below, seconds in PACE_S if rounds < below), SETTLED_PACE_S)
    return max(found_s, FLEET_PACE_MIN_S) * scale if scale > 1 else found_s


async def _one_host() -> int:
    return 1


def servers_of(catalog: Catalog) -> list[str]:
    """Return the HTTP addresses of the servers in a catalog, from their metadata.

    A server that serves only a Unix socket has none.
    """
    rows = catalog.instances(SERVER_SERVICE)
    return list(dict.fromkeys(row.meta[HTTP_META] for row in rows if row.meta.get(HTTP_META)))


def setup(context: Context, parts: Parts, uplink: Uplink) -> CoordinateKeeper:
    """Measure the distance to the servers, and report the coordinate of this host."""
    settings, clock, rng = context.settings, context.clock, context.rng

    def fellow_servers() -> list[str]:
        fellows = servers_of(uplink.catalog()) if settings.server else []
        return list(dict.fromkeys((*settings.join, *fellows)))

    prober = HttpProber(settings.node, clock, rng, server_tls(settings), uplink.tunnel)
    targets = uplink.ping_targets or fellow_servers
    keeper = CoordinateKeeper(
        settings.node, uplink.client, targets, prober, clock, rng, uplink.hosts
    )
    parts.loop("own coordinate", keeper.run)
    return keeper


class CoordinateKeeper:
    """Measures and reports this host's coordinate.

    Args:
        node: Name of this host.
        client: Client for reports.
        targets: Returns the HTTP addresses of the servers to ping.
        prober: Sends the pings.
        clock: Source of time.
        rng: Spreads rounds and chooses directions.
        hosts: Returns the size of the fleet once it is known. None in servers: they keep the pace
            of one host, since all others measure their distance to them.

    Attributes:
        rounds: Number of rounds.
        reports: Number of reports.
    """

    def __init__(
        self,
        node: str,
        client: RegistryClient,
        targets: Callable[[], Iterable[str]],
        prober: Prober,
        clock: Clock,
        rng: Random,
        hosts: Callable[[], Awaitable[int]] | None = None,
    ) -> None:
        self._node = node
        self._client = client
        self._targets = targets
        self._prober = prober
        self._clock = clock
        self._rng = rng
        self._position = Position(rng)
        self._reporting = Reporting()
        self._turn = 0
        self._scale = 1.0
        self._hosts = hosts or _one_host
        self.rounds = 0
        self.reports = 0

    @property
    def coordinate(self) -> Coordinate:
        """The present coordinate of this host."""
        return self._position.coordinate

    async def run(self) -> None:
        """Measure and report until cancelled."""
        try:
            if (scale := scale_of(await self._hosts())) > 1:
                await asyncio.sleep(pace_s(0, scale) * self._rng.random())
            while True:
                self._scale = scale_of(await self._hosts())
                await self.round()
                spread = 1 + SPREAD * (2 * self._rng.random() - 1)
                await asyncio.sleep(pace_s(self.rounds, self._scale) * spread)
        finally:
            await self._prober.close()

    async def round(self) -> None:
        """Ping some servers, and report the coordinate if it is due."""
        known = True
        for address in self._next_targets():
            try:
                pong = await self._prober.ping(address)
            except RaftregError as error:
                log.debug("ping_failed", server=address, error=error.message)
                continue
            known = known and pong.known
            if pong.node != self._node:
                self._position.measured(pong.node, pong.coordinate, pong.rtt_s)
        self.rounds += 1
        now_s, young = self._clock.monotonic(), self.rounds <= YOUNG_ROUNDS
        if self._reporting.is_due(
            self.coordinate, now_s, known=known, young=young, scale=self._scale
        ):
            await self._report()

    def _next_targets(self) -> Sequence[str]:
        """Return the servers for this round, in turn."""
        targets = list(self._targets())[:TARGETS_MAX]
        if len(targets) <= TARGETS_A_ROUND:
            return targets
        first = self._turn % len(targets)
        self._turn += TARGETS_A_ROUND
        return (targets + targets)[first : first + TARGETS_A_ROUND]

    async def _report(self) -> None:
        """Send the coordinate to a server. After an error the next round tries again."""
        coordinate = self.coordinate
        body = {"Node": self._node, "Segment": "", "Coord": coord_json(coordinate)}
        try:
            await self._client.request(
                "PUT", UPDATE_PATH, json=body, deadline_s=REPORT_TIMEOUT_S, repeat_s=0.0
            )
        except (RaftregError, BadAnswer) as error:
            log.debug("coordinate_not_reported", error=error.message)
            return
        self.reports += 1
        self._reporting.reported(coordinate, self._clock.monotonic())
