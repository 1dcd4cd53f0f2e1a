"""Reports of proxies to the registry, and the plans for retries that they get back. Pure.

Every few seconds a proxy sends a `MeshReport` to its agent. The agent adds up the reports of its
proxies and sends one report to a server, which passes it to the leader. The response is
`MeshPlans`: plans for retries, learned from the failures of all callers.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Final

import msgspec
from msgspec import Meta as Limits

from raftreg.decoding import JsonDecoder
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.mesh.resilience import recovery
from raftreg.mesh.resilience.recovery import Recoveries, WireRecoveries
from raftreg.mesh.resilience.retry_planner import Plan
from raftreg.mesh.rollout import legs
from raftreg.mesh.rollout.leg_counts import LegCounts
from raftreg.mesh.rollout.legs import LegRow
from raftreg.mesh.stats import traffic
from raftreg.mesh.stats.breaker_rows import AGENT_ROWS_MAX, BreakerRow
from raftreg.mesh.stats.causes import CAUSES_MAX, CauseCounts, CauseRow
from raftreg.mesh.stats.instance_calls import AGENT_KEYS_MAX, ROWS_MAX, InstanceCalls, InstanceRow
from raftreg.mesh.stats.path_calls import PATH_ROWS_MAX, PathCalls, PathRow
from raftreg.mesh.stats.traffic import NAME_CHARS_MAX, WINDOW_S_MAX, Key, Report, Sums, Traffic

REPORT_PATH: Final = "/v1/agent/mesh/report"
REPORT_BYTES_MAX: Final = 4 * 1024 * 1024
#: Limit for the report of one proxy, which its agent adds up on the event loop.
PROXY_REPORT_BYTES_MAX: Final = 256 * 1024
#: Intervals of all durations of failures in a window. Further ones are dropped.
INTERVALS_MAX: Final = 10_000
#: Services of one report, with failures and with requested plans.
SERVICES_MAX: Final = 1024
#: Calls that could not be reported for this time are dropped.
STALE_S: Final = 30.0
TROUBLE_CHARS_MAX: Final = 400


class Troubles(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """Present failures of a sidecar, for the problems of its host.

    Attributes:
        registration: Reason for which it can't register.
        ports: Addresses at which it can't listen, with the reasons.
        not_http: HTTP upstreams that its program calls by another protocol.
        installation: Change of its installation since its start: "replaced", "deleted" or "python".
        clash: Ports of an edge that belong to services on its host.
        work: The first work that keeps failing in it.
    """

    registration: Annotated[str, Limits(max_length=TROUBLE_CHARS_MAX)] = ""
    ports: Annotated[str, Limits(max_length=TROUBLE_CHARS_MAX)] = ""
    not_http: Annotated[str, Limits(max_length=TROUBLE_CHARS_MAX)] = ""
    installation: Annotated[str, Limits(max_length=TROUBLE_CHARS_MAX)] = ""
    clash: Annotated[str, Limits(max_length=TROUBLE_CHARS_MAX)] = ""
    work: Annotated[str, Limits(max_length=TROUBLE_CHARS_MAX)] = ""

    @classmethod
    def of(
        cls, registration: str, ports: str = "", not_http: str = "", clash: str = ""
    ) -> Troubles:
        """Create it from texts of any length."""
        texts = (text[:TROUBLE_CHARS_MAX] for text in (registration, ports, not_http))
        return msgspec.structs.replace(cls(*texts), clash=clash[:TROUBLE_CHARS_MAX])


class MeshReport(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """Calls of one time window.

    Attributes:
        reporter: Name of the reporting process. A new process has a new name, and numbers its
            windows anew.
        traffic: Traffic between services.
        recoveries: Durations of failures, by service.
        wanted: Services for which a plan is requested.
        service: Service of the proxy; "" for an agent.
        admin: Address of the proxy's admin port, "host:port"; "": none.
        legs: Calls to both versions of services in a rollout.
        breakers: Present states of breakers and bulkheads.
        instances: Calls by instance.
        causes: Failures by cause.
        paths: Calls to slow paths.
        troubles: Present failures of a sidecar. Agents do not pass them on.
    """

    reporter: str
    traffic: Report
    recoveries: Mapping[str, WireRecoveries] = {}
    wanted: tuple[str, ...] = ()
    service: str = ""
    admin: str = ""
    legs: tuple[LegRow, ...] = ()
    breakers: Annotated[tuple[BreakerRow, ...], Limits(max_length=AGENT_ROWS_MAX)] = ()
    instances: Annotated[tuple[InstanceRow, ...], Limits(max_length=ROWS_MAX)] = ()
    causes: Annotated[tuple[CauseRow, ...], Limits(max_length=CAUSES_MAX)] = ()
    paths: Annotated[tuple[PathRow, ...], Limits(max_length=PATH_ROWS_MAX)] = ()
    troubles: Troubles = Troubles()

    def encode(self) -> bytes:
        """Encode as JSON."""
        return msgspec.json.encode(self)

    def learned(self) -> Iterator[tuple[str, Recoveries]]:
        """Iterate over services and the durations of their failures.

        Raises:
            InvalidRequest: An interval or a weight is out of range.
        """
        for service, plain in self.recoveries.items():
            yield service, recovery.from_wire(plain)


class _Window(msgspec.Struct):
    """Calls since a point in time."""

    since_s: float
    traffic: Traffic
    recoveries: dict[str, Recoveries] = msgspec.field(default_factory=dict)
    legs: LegCounts = msgspec.field(default_factory=LegCounts)
    instances: InstanceCalls = msgspec.field(default_factory=lambda: InstanceCalls(AGENT_KEYS_MAX))

    def add(
        self,
        calls: Iterable[tuple[Key, Sums]],
        recoveries: Iterable[tuple[str, Recoveries]],
        legs: Iterable[LegRow],
        instances: Iterable[InstanceRow],
    ) -> None:
        self.traffic.merge(calls)
        self.legs.merge(legs)
        self.instances.merge(instances)
        room = INTERVALS_MAX - sum(len(known.weights) for known in self.recoveries.values())
        for service, seen in recoveries:
            has_place = service in self.recoveries or len(self.recoveries) < SERVICES_MAX
            if has_place and len(seen.weights) <= room:
                room -= len(seen.weights)
                self.recoveries.setdefault(service, Recoveries()).merge(seen)


class ReportBuffer:
    """Collects calls that were not reported yet, and makes numbered reports of them.

    Args:
        reporter: Name of the reporting process.
        now_s: Monotonic time in seconds.
        keys_max: Keys of the traffic that are kept separately.

    Attributes:
        causes: Failures by cause. They are sent only once: a lasting cause comes again.
        paths: Calls to slow paths, likewise.
    """

    def __init__(self, reporter: str, now_s: float, keys_max: int = 200) -> None:
        self._reporter = reporter
        self._keys_max = keys_max
        self._sequence = 0
        self._window = _Window(now_s, Traffic(keys_max))
        self._sent: _Window | None = None
        self.causes = CauseCounts()
        self.paths = PathCalls()

    def __bool__(self) -> bool:
        window = self._window
        return bool(len(window.traffic) or window.recoveries or window.legs or window.instances)

    @property
    def has_legs(self) -> bool:
        """True if there are calls to a service in a rollout."""
        return bool(self._window.legs)

    def drop_legs(self) -> None:
        """Forget the calls by version. They still count as traffic."""
        self._window.legs = LegCounts()

    def add(
        self,
        calls: Iterable[tuple[Key, Sums]],
        recoveries: Iterable[tuple[str, Recoveries]],
        legs: Iterable[LegRow] = (),
        instances: Iterable[InstanceRow] = (),
    ) -> None:
        """Add calls. Failures that exceed the limits of a report are dropped.

        Args:
            calls: Counts of all calls.
            recoveries: Durations of failures, by service.
            legs: Calls to both versions of services in a rollout.
            instances: Calls by instance.
        """
        self._window.add(calls, recoveries, legs, instances)

    def report(
        self,
        now_s: float,
        wanted: Iterable[str],
        *,
        service: str = "",
        admin: str = "",
        breakers: tuple[BreakerRow, ...] = (),
    ) -> MeshReport:
        """Return a report of the collected calls, and begin the next window.

        The report is kept until the next one, so that `failed` can put its calls back.

        Args:
            now_s: Monotonic time in seconds.
            wanted: Services for which a retry plan is requested.
            service: Service of the proxy; "" for an agent.
            admin: Address of its admin port, "host:port"; "": none.
            breakers: Present states of breakers and bulkheads.
        """
        window = self._sent = self._window
        self._window = _Window(now_s, Traffic(self._keys_max))
        self._sequence += 1
        lasted_s = min(max(now_s - window.since_s, 0.001), WINDOW_S_MAX)
        return MeshReport(
            reporter=self._reporter,
            traffic=window.traffic.report(self._sequence, lasted_s),
            recoveries={name: seen.to_wire() for name, seen in window.recoveries.items()},
            wanted=tuple(wanted)[:SERVICES_MAX],
            service=service,
            admin=admin,
            legs=window.legs.rows(),
            breakers=breakers,
            instances=window.instances.rows(),
            causes=self.causes.take(),
            paths=self.paths.take(),
        )

    def failed(self, error: RaftregError, now_s: float) -> None:
        """Add the calls of the last report to the next one, as sending it failed.

        They are dropped instead if the report may have arrived (`error.definite` is False) or is
        older than `STALE_S`: a gap is better than calls that count twice.
        """
        sent, self._sent = self._sent, None
        if sent is not None and error.definite and now_s - sent.since_s <= STALE_S:
            new = self._window
            sent.add(new.traffic, new.recoveries.items(), new.legs.rows(), new.instances.rows())
            self._window = sent


class MeshPlans(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Plans for retries.

    Attributes:
        plans: Plan by service; None: nothing is better than the default. Services without enough
            failures are missing; proxies keep the plan that they have for them.
        pause_s: Seconds until the agent's next report, if that is later than usual; see
            `raftreg.mesh.stats.report_pace`.
    """

    plans: Mapping[str, Plan | None] = {}
    pause_s: float | msgspec.UnsetType = msgspec.UNSET

    def encode(self) -> bytes:
        """Encode as JSON."""
        return msgspec.json.encode(self)


_REPORTS: Final[JsonDecoder[MeshReport]] = JsonDecoder(MeshReport)
_PLANS: Final[JsonDecoder[MeshPlans]] = JsonDecoder(MeshPlans)


def decode_report(data: bytes) -> MeshReport:
    """Decode a report and check all of it, so that no method of it raises an error later.

    Raises:
        InvalidRequest: It is not a valid report; the text names the error.
    """
    return checked(decode_unchecked(data))


def decode_unchecked(data: bytes) -> MeshReport:
    """Decode a report to see whose it is. This takes a fraction of the time of `checked`.

    Raises:
        InvalidRequest: It is too large, or does not have the form of a report.
    """
    if len(data) > REPORT_BYTES_MAX:
        raise InvalidRequest(f"report: more than {REPORT_BYTES_MAX} bytes")
    try:
        return _REPORTS.decode(data)
    except msgspec.DecodeError as error:
        raise InvalidRequest(f"report: {error}") from error


def checked(report: MeshReport) -> MeshReport:
    """Return a report after a check of its names and numbers; see `decode_report`."""
    if not report.reporter:
        raise InvalidRequest("report: Reporter must be set")
    _check_names("Reporter, Service, Admin", (report.reporter, report.service, report.admin))
    _check_names("Recoveries", report.recoveries)
    _check_names("Wanted", report.wanted)
    traffic.check(report.traffic)
    for plain in report.recoveries.values():
        recovery.from_wire(plain)
    legs.check(report.legs)
    return report


def decode_plans(data: bytes) -> MeshPlans:
    """Decode plans. `RetryPlanner.adopt` checks their delays.

    Raises:
        InvalidRequest: They are invalid; the text names the error.
    """
    try:
        return _PLANS.decode(data)
    except msgspec.DecodeError as error:
        raise InvalidRequest(f"plans: {error}") from error


def _check_names(field: str, names: Iterable[str]) -> None:
    for number, name in enumerate(names):
        if number >= SERVICES_MAX:
            raise InvalidRequest(f"report: {field}: more than {SERVICES_MAX} services")
        if len(name) > NAME_CHARS_MAX:
            raise InvalidRequest(f"report: {field}: more than {NAME_CHARS_MAX} characters")
