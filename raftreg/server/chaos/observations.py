"""Observations of the leader for chaos experiments: agreements of hosts, and calls to services."""

from collections import deque
from itertools import chain
from typing import Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_DEFAULTS
from raftreg.core.config.entries.chaos import Experiment
from raftreg.mesh.chaos.gates import (
    call_keys,
    chaos_settings,
    instances,
    is_able,
    missing_agreements,
    running_rollout,
    spare,
)
from raftreg.mesh.chaos.measure import ServiceCalls
from raftreg.mesh.chaos.orders import HostReport
from raftreg.mesh.stats.instance_calls import InstanceRow
from raftreg.mesh.stats.report import MeshReport
from raftreg.mesh.stats.traffic import Report
from raftreg.model import Status
from raftreg.runtime.clock import Clock
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh.call_records import CallRecords

#: A host that has not renewed its lease for this time has no agreement any more.
HOST_S_MAX: Final = 10.0
#: Reports that wait for the next tick. The oldest ones are dropped.
REPORTS_MAX: Final = 10_000

#: Host and id of an instance.
Place = tuple[str, str]


class _Host(msgspec.Struct):
    """The last report of a host, and when it came."""

    report: HostReport
    heard_s: float


class Observations:
    """Reports of hosts and callers, in the memory of the leader.

    Args:
        machine: Holds the agreements of owners and of the cluster.
        records: Receives the reports of callers.
        clock: Source of time.

    Attributes:
        followed: Services whose calls are kept, by folded name: their owners agree to experiments.
            The thread of `records` reads it.
    """

    def __init__(self, machine: RegistryMachine, records: CallRecords, clock: Clock) -> None:
        self._machine = machine
        self._records = records
        self._clock = clock
        self._hosts: dict[str, _Host] = {}
        self._calls: dict[str, ServiceCalls] = {}
        self.followed: frozenset[str] = frozenset()
        self._reports: deque[tuple[Report, list[InstanceRow]]] = deque(maxlen=REPORTS_MAX)
        records.on_traffic(self._heard)

    def clear(self) -> None:
        """Forget everything, as another server leads."""
        self._hosts, self._calls = {}, {}

    def now_ms(self) -> int:
        """Return the wall time."""
        return int(self._clock.wall() * 1000)

    def hear(self, node: str, report: HostReport | None) -> None:
        """Take the report of a host, which came with the renewal of its lease."""
        if report is None:
            self._hosts.pop(node, None)
        else:
            self._hosts[node] = _Host(report, self._clock.monotonic())

    def host(self, node: str) -> HostReport | None:
        """Return the report of a host that renews its lease; None if it agrees to nothing."""
        host = self._hosts.get(node)
        if host is None or self._clock.monotonic() - host.heard_s > HOST_S_MAX:
            return None
        return host.report

    def withdrawn(self, wanted: Experiment) -> str:
        """Return a missing agreement, or a rollout that has begun; "" to go on."""
        state, host = self._machine.state, self.host(wanted.node)
        missing = missing_agreements(state, wanted, host, self.now_ms())
        return next(chain(missing, running_rollout(state, wanted.service)), "")

    def places(self, wanted: Experiment) -> list[Place]:
        """Return the instances that the fault may hit now, in order."""
        victims = []
        for entry in instances(self._machine.state, wanted.service):
            row = entry.service
            each = msgspec.structs.replace(wanted, node=row.node, instance=row.id)
            host = self.host(row.node)
            may_be_hit = (
                entry.status is not Status.CRITICAL
                and host is not None
                and wanted.fault.kind.value in host.faults
                and is_able(each, host)
            )
            if may_be_hit:
                victims.append(each)
        # Each of them is healthy, so each leaves the same number of healthy instances.
        if not victims or spare(self._machine.state, victims[0]) < 0:
            return []
        return sorted((each.node, each.instance) for each in victims)

    def _heard(self, report: MeshReport) -> bool:
        """Keep the rows about followed services, and return whether there are any.

        Runs in the thread of `records`.
        """
        rows = tuple(
            row
            for row in report.traffic.rows
            if fold(row.key.destination) in self.followed or fold(row.key.source) in self.followed
        )
        called = [row for row in report.instances if fold(row.service) in self.followed]
        if rows or called:
            self._reports.append((msgspec.structs.replace(report.traffic, rows=rows), called))
        return bool(rows)

    def count_calls(self) -> None:
        """Add the reports since the last time to the calls of services whose owners agree.

        Hosts that are silent and services whose owners no longer agree are forgotten.
        """
        config, now_s = self._machine.state.config, self._clock.monotonic()
        self.followed = frozenset(
            fold(entry.name)
            for entry in config.of_kind(SERVICE_DEFAULTS)
            if "Chaos" in (entry.body.get("Raftreg") or {})
            and chaos_settings(config, entry.name).enabled
        )
        for name in self._calls.keys() - self.followed:
            del self._calls[name]
        silent = [name for name in self._hosts if self.host(name) is None]
        for name in silent:
            del self._hosts[name]
        while self._reports:
            self._count(*self._reports.popleft(), now_s)

    def _count(self, traffic: Report, called: list[InstanceRow], now_s: float) -> None:
        for key, sums in traffic.sums():
            if fold(key.destination) in self.followed:
                self.calls_to(key.destination).add(key.caller, sums, now_s)
            if fold(key.source) in self.followed:
                self.calls_to(key.source).add_upstream(key.destination, now_s)
        for row in called:
            if fold(row.service) in self.followed:
                self.calls_to(row.service).add_instance(row, now_s)

    async def rates(self, service: str) -> dict[Place, float]:
        """Return the calls a second to each instance; empty if no caller reports its instances.

        Unlike `calls_to`, this knows the time before the owner of the service has agreed.
        """
        by_key = await self._records.instance_rates(service)
        keys = call_keys(self._machine.state, service) if by_key else {}
        return {place: sum(by_key.get(key, 0.0) for key in own) for place, own in keys.items()}

    def calls_to(self, service: str) -> ServiceCalls:
        """Return the calls to a service; none if it is not followed."""
        return self._calls.setdefault(fold(service), ServiceCalls())
