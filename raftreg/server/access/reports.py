"""Denials of all processes, and agents that are too old for access control, at the leader.

Each server reports its own denials and those agents that follow its feed. Agents report theirs to
any server. A report is complete: it replaces the earlier one of the same process. So a new leader
soon knows everything again.

Most denials count requests. A *lasting* one is a permission that the next registration of a host
would lack. It is listed while that host is alive and repeats it.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from heapq import nlargest
from typing import Final

import msgspec
import structlog

from raftreg.core.changes import Topic
from raftreg.errors import Conflict, RaftregError
from raftreg.http.access.denials import GROUPS_MAX, KEPT_S, TEXT_CHARS_MAX, Denial, Denials
from raftreg.model import SERF_HEALTH, Status
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.server.cluster.leader_channel import LeaderChannel, LeaderRequest
from raftreg.server.machine import RegistryMachine
from raftreg.server.reads import ACCESS_SETTINGS
from raftreg.wording import with_and

PERIOD_S: Final = 10.0
#: Changes within this time are reported together.
GATHER_S: Final = 0.2
#: A server without a report for this long may have old agents that the leader does not know.
SILENT_S: Final = 3 * PERIOD_S
#: Wait for the report of an agent whose token was corrected just before the switch to enforcement.
MENDED_WAIT_S: Final = 3.0
_NAMES_SHOWN_MAX: Final = 20
#: Limit for the denials of all nodes together. The nodes with the oldest reports are forgotten.
ROWS_MAX: Final = 50 * GROUPS_MAX
#: Limit for the denials in a response.
SHOWN_MAX: Final = 2 * GROUPS_MAX

_log = structlog.get_logger("raftreg.server.access_reports")


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """Report of a process.

    Attributes:
        node: Name of its node.
        denials: Its denials.
        old_agents: Nodes of agents without access control that follow the feed of this server.
        server: Id of the server; "" for an agent.
        cleared_ms: Time at which an operator has cleared the list at this server; -1: never.
        without_gateways: Nodes of agents at this server that apply no entries of gateways.
    """

    node: str
    denials: tuple[Denial, ...] = ()
    old_agents: tuple[str, ...] = ()
    server: str = ""
    cleared_ms: int = -1
    without_gateways: tuple[str, ...] = ()


class Known(msgspec.Struct, frozen=True):
    """Content of the reports that the leader has.

    Attributes:
        denials: Denials with the names of their nodes: lasting ones, then the newest first.
        old_agents, without_gateways: See `Report`.
        silent: Names of servers without a recent report.
        denied_agents: Nodes of agents with lasting denials.
    """

    denials: tuple[tuple[str, Denial], ...]
    old_agents: tuple[str, ...]
    silent: tuple[str, ...]
    denied_agents: tuple[str, ...] = ()
    without_gateways: tuple[str, ...] = ()


_REPORT: Final = LeaderRequest(b"access-report\n", Report, bool)
_KNOWN: Final = LeaderRequest(b"access-known\n", type(None), Known)


class AccessReports:
    """Sends reports to the leader, and keeps them while this server leads.

    Args:
        replica: Knows the servers.
        leader: Carries the reports.
        denials: Denials of this server.
        machine: Tells whether access control is on. Otherwise only old agents are reported.
        clock: Source of time.
        node: Name of this server's node.

    Attributes:
        agents_without_uses: Number of agents at this server that report no uses of tokens.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        leader: LeaderChannel,
        denials: Denials,
        machine: RegistryMachine,
        clock: Clock,
        node: str,
    ) -> None:
        self.agents_without_uses = 0
        self._replica = replica
        self._leader = leader
        self._denials = denials
        self._machine = machine
        self._wake = asyncio.Event()
        self._clock = clock
        self._node = node
        #: Streams of old agents at this server, by node.
        self._old_agents: Counter[str] = Counter()
        self._without_gateways: Counter[str] = Counter()
        #: Reports by node, with the time of their arrival; the oldest first.
        self._reports: OrderedDict[str, tuple[float, Report]] = OrderedDict()
        self._cleared_ms = -1
        self._rows = 0  # size of all reports together, see `_size`
        leader.handle(_REPORT, self._take)
        leader.handle(_KNOWN, self._known)
        machine.on_change(self._changed, ignores_keys=True)

    def _changed(self, topics: tuple[Topic, ...], *_: object) -> None:
        if ACCESS_SETTINGS in topics:
            self._wake.set()

    def followed_by_old_agent(self, node: str) -> AbstractContextManager[None]:
        """Note that an agent without access control follows the feed, until the block ends.

        Args:
            node: Its node, or its address if the node is unknown.
        """
        return self._counted(self._old_agents, node)

    def followed_without_gateways(self, node: str) -> AbstractContextManager[None]:
        """Note an agent that applies no entries of gateways, as `followed_by_old_agent`."""
        return self._counted(self._without_gateways, node)

    @contextmanager
    def _counted(self, streams: Counter[str], node: str) -> Iterator[None]:
        streams[node] += 1
        self._wake.set()
        try:
            yield
        finally:
            streams[node] -= 1
            if not streams[node]:
                del streams[node]
            self._wake.set()

    @contextmanager
    def followed_without_uses(self) -> Iterator[None]:
        """Count an agent in `agents_without_uses`, until the block ends."""
        self.agents_without_uses += 1
        try:
            yield
        finally:
            self.agents_without_uses -= 1

    async def send(self, report: Report) -> None:
        """Send a report to the leader.

        Raises:
            NoLeader: No leader took it.
        """
        await self._leader.send(_REPORT, report)

    async def known(self) -> Known:
        """Return the reports of all nodes, with the present one of this server.

        Raises:
            NoLeader: No leader answered.
        """
        await self.send(self._own())
        return await self._leader.send(_KNOWN, None)

    async def clear(self) -> None:
        """Leave all denials until now out of the list, except for lasting ones.

        Raises:
            NoLeader: No leader took it.
        """
        self._cleared_ms = int(self._clock.wall() * 1000)
        await self.send(self._own())

    async def require_permitted_agents(self) -> None:
        """Check that enforcement would take no host or service out of the registry.

        Raises:
            Conflict: It would; the text names the hosts.
            NoLeader: No leader answered.
        """
        for _ in range(round(MENDED_WAIT_S / GATHER_S) + 1):
            denied = (await self.known()).denied_agents
            if not denied:
                return
            await asyncio.sleep(GATHER_S)
        raise Conflict(
            f"refused: {_listed('agent', denied)} would lose registrations; `raftreg acl denials` "
            "lists the missing permissions, and --force enforces anyway"
        )

    async def require_new_agents(self) -> None:
        """Check that all agents know access control, and would enforce it.

        Raises:
            Conflict: Some do not; the text names them.
            NoLeader: No leader answered.
        """
        known = await self.known()
        if old := known.old_agents:
            verb = "is" if len(old) == 1 else "are"
            raise Conflict(
                f"refused: {_listed('agent', old)} {verb} too old to enforce; upgrade first"
            )
        if known.silent:
            names = _listed("server", known.silent)
            raise Conflict(f"refused: no report from {names} about old agents yet; try again soon")

    async def run(self) -> None:
        """Report regularly, and soon after old agents have come or gone, until cancelled."""
        had_old = False
        while True:
            self._wake.clear()
            self._forget_old()
            if self._machine.state.acl.is_on or self._without_gateways or had_old:
                had_old = bool(self._without_gateways)
                try:
                    await self.send(self._own())
                except RaftregError as error:
                    _log.debug("access_not_reported", reason=error.message)
            with suppress(TimeoutError):
                async with asyncio.timeout(PERIOD_S):
                    await self._wake.wait()
                    await asyncio.sleep(GATHER_S)

    def _own(self) -> Report:
        return Report(
            node=self._node,
            denials=tuple(self._denials.all()),
            old_agents=tuple(sorted(self._old_agents)),
            server=self._replica.status().id,
            cleared_ms=self._cleared_ms,
            without_gateways=tuple(sorted(self._without_gateways)),
        )

    # -- on the leader ---------------------------------------------------------------------------

    async def _take(self, report: Report) -> bool:
        report = msgspec.structs.replace(report, node=report.node[:TEXT_CHARS_MAX])
        key = report.server or f"agent {report.node}"  # the agent of a server has the same node
        if key in self._reports:
            self._forget(key)
        self._reports[key] = (self._clock.monotonic(), report)
        self._rows += _size(report)
        while self._rows > ROWS_MAX:
            self._forget(next(iter(self._reports)))
        return True

    def _forget(self, key: str) -> None:
        _, report = self._reports.pop(key)
        self._rows -= _size(report)

    def _forget_old(self) -> None:
        """Drop the reports of silent nodes; those with denials after `KEPT_S`."""
        now_s = self._clock.monotonic()
        for key, (at_s, report) in list(self._reports.items()):
            if now_s - at_s > (KEPT_S if report.denials or report.server else SILENT_S):
                self._forget(key)

    async def _known(self, _: None) -> Known:
        now_s = self._clock.monotonic()
        self._forget_old()
        recent = {key for key, (at_s, _) in self._reports.items() if now_s - at_s <= SILENT_S}
        servers = self._replica.status().servers
        reports = [report for _, report in self._reports.values()]
        cleared_ms = max((report.cleared_ms for report in reports), default=-1)
        counted = [
            (report.node, denial)
            for report in reports
            for denial in report.denials
            if not denial.lasting and denial.last_ms > cleared_ms
        ]
        lasting = self._lasting(self._reports[key][1] for key in recent)
        newest = nlargest(SHOWN_MAX, counted, key=lambda row: row[1].last_ms)
        old = {name for key in recent for name in self._reports[key][1].old_agents}
        without = {name for key in recent for name in self._reports[key][1].without_gateways}
        return Known(
            without_gateways=tuple(sorted(without)),
            denials=tuple([*lasting, *newest][:SHOWN_MAX]),
            old_agents=tuple(sorted(old)),
            silent=tuple(sorted(server.name for server in servers if server.id not in recent)),
            denied_agents=tuple(dict.fromkeys(node for node, _ in lasting)),
        )

    def _lasting(self, reports: Iterable[Report]) -> list[tuple[str, Denial]]:
        """Return the lasting denials in reports by node, without hosts whose lease has ended."""
        found = []
        for report in sorted(reports, key=lambda report: report.node):
            lease = self._machine.state.catalog.check(report.node, SERF_HEALTH)
            if lease is not None and lease.status is Status.PASSING:
                found += [(report.node, denial) for denial in report.denials if denial.lasting]
        return found


def _size(report: Report) -> int:
    """Return the number of rows that a report counts for: its denials and itself."""
    return len(report.denials) + 1


def _listed(noun: str, names: tuple[str, ...]) -> str:
    """Return "agent a", or "agents a, b and c"."""
    if len(names) == 1:
        return f"{noun} {names[0]}"
    if len(names) > _NAMES_SHOWN_MAX:
        names = (*names[:_NAMES_SHOWN_MAX], f"{len(names) - _NAMES_SHOWN_MAX} more")
    return f"{noun}s {with_and(names)}"
