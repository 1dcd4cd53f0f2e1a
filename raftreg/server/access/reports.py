"""Collects the denials of all processes at the leader.

Each server reports its own denials. Agents report theirs to any server. A report is complete: it
replaces the earlier one of the same process. So a new leader soon knows everything again.

Most denials count requests. A *lasting* one is a permission that the next registration of a host
would lack. It is listed while that host is alive and repeats it.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Iterable
from contextlib import suppress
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
#: A lasting denial is no longer listed after this time without a report.
SILENT_S: Final = 3 * PERIOD_S
#: Wait for the report of an agent whose token was corrected just before the switch to enforcement.
MENDED_WAIT_S: Final = 3.0
_NAMES_SHOWN_MAX: Final = 20
#: Limit for the denials of all nodes together. The nodes with the oldest reports are forgotten.
ROWS_MAX: Final = 50 * GROUPS_MAX
#: Limit for the denials in a response.
SHOWN_MAX: Final = 2 * GROUPS_MAX

_log = structlog.get_logger(__name__)


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """Report of a process.

    Attributes:
        node: Name of its node.
        denials: Its denials.
        server: Id of the server; "" for an agent.
        cleared_ms: Time at which an operator has cleared the list at this server; -1: never.
    """

    node: str
    denials: tuple[Denial, ...] = ()
    server: str = ""
    cleared_ms: int = -1


class Known(msgspec.Struct, frozen=True):
    """Content of the reports that the leader has.

    Attributes:
        denials: Denials with the names of their nodes: lasting ones, then the newest first.
        denied_agents: Nodes of agents with lasting denials.
        old_agents, silent: Always empty. Servers of 0.5 require these fields.
    """

    denials: tuple[tuple[str, Denial], ...]
    denied_agents: tuple[str, ...]
    old_agents: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()


_REPORT: Final = LeaderRequest(b"access-report\n", Report, bool)
_KNOWN: Final = LeaderRequest(b"access-known\n", type(None), Known)


class AccessReports:
    """Sends reports to the leader, and keeps them while this server leads.

    Args:
        replica: Knows the id of this server.
        leader: Carries the reports.
        denials: Denials of this server.
        machine: Tells whether access control is on. Otherwise nothing is reported.
        clock: Source of time.
        node: Name of this server's node.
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
        self._replica = replica
        self._leader = leader
        self._denials = denials
        self._machine = machine
        self._wake = asyncio.Event()
        self._clock = clock
        self._node = node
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
            f"refused: {_agents(denied)} would lose registrations; `raftreg acl denials` "
            "lists the missing permissions, and --force enforces anyway"
        )

    async def run(self) -> None:
        """Report regularly, and soon after a change of the mode, until cancelled."""
        while True:
            self._wake.clear()
            self._forget_old()
            if self._machine.state.acl.is_on:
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
            server=self._replica.status().id,
            cleared_ms=self._cleared_ms,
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
        return Known(
            denials=tuple([*lasting, *newest][:SHOWN_MAX]),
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


def _agents(names: tuple[str, ...]) -> str:
    """Return "agent a", or "agents a, b and c"."""
    if len(names) == 1:
        return f"agent {names[0]}"
    if len(names) > _NAMES_SHOWN_MAX:
        names = (*names[:_NAMES_SHOWN_MAX], f"{len(names) - _NAMES_SHOWN_MAX} more")
    return f"agents {with_and(names)}"
