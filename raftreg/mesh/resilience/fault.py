"""Fault injection: some calls are aborted, delayed, slowed down or dropped, until a given time.

Every rule has an end, and none acts for longer than `FAULT_S_MAX`, so that no rule is forgotten.
The kinds follow Envoy's fault filter (abort, delay and response rate limit by percentage and
header: https://www.envoyproxy.io/docs/envoy/latest/configuration/http/http_filters/fault_filter).
The black hole, which never responds, is an addition. Of each kind the first rule that applies
counts, so one rule can delay a call and another one abort it.
"""

import enum
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, assert_never

import msgspec
from msgspec import Meta as Limits

from raftreg.core.changes import fold
from raftreg.core.config.entries.common import Percent
from raftreg.core.config.entries.mesh_settings import Abort, Bandwidth, Blackhole, Delay
from raftreg.core.config.entries.settings import MeshConfigError, Settings, within
from raftreg.core.config.resilience_rules import UNTIL_UNIX_S_MAX
from raftreg.mesh.resilience.bulkhead import Overload
from raftreg.mesh.types import Call, Failure, Randomness, Reason

#: Longest time that a rule acts after a proxy first sees it.
FAULT_S_MAX = 7 * 86_400.0
RULES_MAX = 64


Fault = Abort | Delay | Bandwidth | Blackhole


class FaultRule(Settings, frozen=True, kw_only=True):
    """A fault, the calls that it affects, and its end.

    Attributes:
        fault: The fault.
        until_unix_s: End, in seconds since the Unix epoch.
        percent: Share of the matching calls that are affected.
        headers: Required headers by name in lower case; "": any value.
        sources: Calling services, in any letter case; empty: all.
        methods: Methods in upper case; empty: all.
        path_prefix: Required start of the path.
        name: Name in metrics.
    """

    fault: Fault
    until_unix_s: Annotated[float, Limits(ge=0, le=UNTIL_UNIX_S_MAX)]
    percent: Percent = 100.0
    headers: Mapping[str, str] = {}
    sources: frozenset[str] = frozenset()
    methods: frozenset[str] = frozenset()
    path_prefix: str = ""
    name: str = ""

    def __post_init__(self) -> None:
        """Also check the names of headers."""
        super().__post_init__()
        for name in self.headers:
            if name != name.lower():
                raise MeshConfigError(f"headers: names must be in lower case, not {name!r}")

    def covers(self, source: str) -> bool:
        """Return whether the rule applies to calls of a service."""
        return not self.sources or fold(source) in map(fold, self.sources)

    def matches(self, call: Call) -> bool:
        """Return whether the rule applies to a call, apart from its percentage."""
        return (
            self.covers(call.source)
            and (not self.methods or call.method in self.methods)
            and call.path.startswith(self.path_prefix)
            and all(_has(call, name, value) for name, value in self.headers.items())
        )


class Outage(enum.Enum):
    """Failures of all calls to a service, which chaos experiments order.

    The value is the reason and its detail, as for a real failure.
    """

    RESET = (Reason.UPSTREAM_FAILED, Failure.RESET.value)
    EXHAUSTED = (Reason.OVERLOAD, Overload.QUEUE_FULL.value)


class Injection(msgspec.Struct, frozen=True, kw_only=True):
    """Faults of one call, in the order in which they happen.

    Attributes:
        delay_s: Wait before anything else.
        blackhole: Then there is no response, and none of the following happens.
        abort: Or the proxy responds.
        bandwidth: Or the call is sent, and the body of its response is slow.
        outage: Or the call fails. Unlike with `abort`, a fallback can help.
        rules: Names of the rules that applied.
        begun: The caller must not know that the instance did not get the request, as if this had
            failed itself.
    """

    delay_s: float = 0.0
    blackhole: Blackhole | None = None
    abort: Abort | None = None
    bandwidth: Bandwidth | None = None
    outage: Outage | None = None
    rules: tuple[str, ...] = ()
    begun: bool = False


class Faults:
    """Active fault rules of one upstream.

    Args:
        rules: Rules in the order in which they are checked.
        rng: Source of percentages and delays.
        now_s: Monotonic time in seconds.
        unix_s: The same time in seconds since the Unix epoch. Ends are converted once, so that
            later changes of the clock do not move them.
        before: The previous rules. An unchanged rule keeps its end, so that a new configuration
            does not extend it beyond `FAULT_S_MAX`.

    Attributes:
        ends: All given rules with their ends in monotonic seconds.
        hits: Calls that a fault of an experiment has hit. Its reader resets it.

    Raises:
        MeshConfigError: There are too many rules.
    """

    __slots__ = ("_next_end_s", "_ordered", "_outage", "_rng", "_rules", "ends", "hits")

    def __init__(
        self,
        rules: Sequence[FaultRule],
        rng: Randomness,
        now_s: float,
        unix_s: float,
        before: Faults | None = None,
    ) -> None:
        within("faults", len(rules), 0, RULES_MAX)
        self._rng = rng
        known = before.ends if before is not None else ()
        self.ends: tuple[tuple[float, FaultRule], ...] = tuple(
            next(
                (each for each in known if each[1] == rule),
                (now_s + min(rule.until_unix_s - unix_s, FAULT_S_MAX), rule),
            )
            for rule in rules
        )
        self._rules = list(self.ends)  # without the ended ones
        self._ordered: tuple[tuple[float, FaultRule], ...] = ()
        self._outage: tuple[float, Outage] | None = None
        self._next_end_s = now_s
        self.hits: int = before.hits if before is not None else 0
        self._drop_ended(now_s)

    def order(self, rules: Iterable[tuple[float, FaultRule]]) -> None:
        """Set the faults of chaos experiments, which replace the present ones.

        Args:
            rules: Rules, each with its end in monotonic seconds. `until_unix_s` does not count.
        """
        self._ordered = tuple(rules)

    def order_outage(self, outage: tuple[float, Outage] | None) -> None:
        """Let all calls fail until a monotonic time; None ends that."""
        self._outage = outage

    def outage(self, now_s: float) -> Outage | None:
        """Return the outage that is ordered now; None without one."""
        return self._outage[1] if self._outage is not None and now_s < self._outage[0] else None

    def active(self, now_s: float) -> tuple[FaultRule, ...]:
        """Return the rules that are active now."""
        if now_s >= self._next_end_s:
            self._drop_ended(now_s)
        return tuple(rule for _, rule in self._rules)

    def inject(self, call: Call, now_s: float) -> Injection | None:
        """Choose the faults for a call; None if there are none. Fast if there are no rules."""
        if self._outage is not None and (outage := self.outage(now_s)) is not None:
            self.hits += 1
            return Injection(outage=outage, begun=outage is Outage.RESET)
        if not self._rules and not self._ordered:
            return None
        if now_s >= self._next_end_s:
            self._drop_ended(now_s)
        delay_s = 0.0
        acting: dict[type[Fault], Fault] = {}
        names: list[str] = []
        ordered = [rule for end_s, rule in self._ordered if now_s < end_s]
        for rule in (*ordered, *(rule for _, rule in self._rules)):
            fault = rule.fault
            if type(fault) in acting or not rule.matches(call) or not self._drawn(rule.percent):
                continue
            acting[type(fault)] = fault
            names.append(rule.name)
            if isinstance(fault, Delay):
                delay_s = fault.delay_s + fault.spread_s * self._rng.random()
        self.hits += any(rule.name in names for rule in ordered)
        return _injection(acting, delay_s, tuple(names), begun=bool(ordered)) if acting else None

    def _drawn(self, percent: float) -> bool:
        """Return true with the probability of a percentage."""
        return percent >= 100.0 or self._rng.random() * 100.0 < percent

    def _drop_ended(self, now_s: float) -> None:
        self._rules = [(end_s, rule) for end_s, rule in self._rules if now_s < end_s]
        self._next_end_s = min((end_s for end_s, _ in self._rules), default=0.0)


def _injection(
    acting: Mapping[type[Fault], Fault], delay_s: float, names: tuple[str, ...], *, begun: bool
) -> Injection:
    """Combine the chosen faults, at most one of each kind."""
    abort: Abort | None = None
    bandwidth: Bandwidth | None = None
    blackhole: Blackhole | None = None
    for fault in acting.values():
        match fault:
            case Abort():
                abort = fault
            case Bandwidth():
                bandwidth = fault
            case Blackhole():
                blackhole = fault
            case Delay():
                pass  # Its time is an argument.
            case _:
                assert_never(fault)
    return Injection(
        delay_s=delay_s,
        blackhole=blackhole,
        abort=abort,
        bandwidth=bandwidth,
        rules=names,
        begun=begun,
    )


def _has(call: Call, name: str, value: str) -> bool:
    found = call.headers.get(name)
    return found is not None and (not value or found == value)


class Pacer:
    """Limits the rate at which a response body is sent.

    Args:
        bandwidth: Bytes per second.
        now_s: Start of the response, in monotonic seconds.
    """

    __slots__ = ("_byte_s", "_free_s")

    def __init__(self, bandwidth: Bandwidth, now_s: float) -> None:
        self._byte_s = 1.0 / bandwidth.bytes_per_s
        self._free_s = now_s

    def wait_s(self, size_bytes: int, now_s: float) -> float:
        """Return the seconds to wait before a piece can be sent. The piece counts as sent."""
        self._free_s = max(self._free_s, now_s) + size_bytes * self._byte_s
        return self._free_s - now_s
