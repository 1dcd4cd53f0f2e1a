"""Settings of services for chaos experiments, and the entries of experiments.

Only the servers write entries of the kind `EXPERIMENT`. It is not in `KINDS`, so that users can't
write it, and servers of all versions store it alike.
"""

import enum
from collections.abc import Mapping
from typing import Annotated, Final

import msgspec
from msgspec import Meta as Range

from raftreg.core.config.entries.settings import Settings, seconds

EXPERIMENT: Final = "raftreg-chaos"
#: Name of the entry with the cluster's agreement. Experiments are named by numbers.
CLUSTER: Final = "cluster"
FOR_S_MIN: Final = 10.0
FOR_S_MAX: Final = 600.0
REPEAT_S_MIN: Final = 2.0
DELAY_S_MAX: Final = 60.0


class FaultKind(enum.Enum):
    """Kinds of faults."""

    KILL = "kill"  #: SIGKILL, once
    PAUSE = "pause"  #: SIGSTOP, until the end
    DELAY = "delay"  #: calls to the instance wait
    ERRORS = "errors"  #: calls to the instance fail
    RESET = "reset"  #: connections of the instance to another service are reset
    EXHAUST = "exhaust"  #: calls of the instance to another service are refused as too many
    MAINTENANCE = "maintenance"  #: a critical check, so that discovery leaves the instance out


class ObjectiveSettings(Settings, frozen=True, kw_only=True):
    """Service level objective (SLO) of a service. Only in service-defaults.

    Attributes:
        error_rate: Greatest share of calls that may fail.
        p99_s: Time in which 99 % of the calls must be answered.
    """

    error_rate: Annotated[float, Range(ge=0, le=1)] = 0.01
    p99_s: Annotated[float, seconds(0.001, 3600)] = 1.0


class ScheduleSettings(Settings, frozen=True, kw_only=True):
    """Random kills of a service's instances. Only time within the cluster's hours counts.

    Attributes:
        mean_between_kills_s: Mean time between two kills.
        least_between_kills_s: Shortest time between two kills.
    """

    ORDERED = (("least_between_kills_s", "mean_between_kills_s"),)

    mean_between_kills_s: Annotated[float, seconds(600, 3.6e7)] = 40 * 3600.0
    least_between_kills_s: Annotated[float, seconds(0, 3.6e6)] = 8 * 3600.0


class ChaosSettings(Settings, frozen=True, kw_only=True):
    """The chaos experiments that a service allows. Only in service-defaults.

    Attributes:
        enabled: The owner agrees.
        faults: Kinds of faults that the service allows.
        healthy_min: Healthy instances that must be left besides the target instance.
        schedule: Random kills; None: an experiment begins only when a person starts it.
    """

    enabled: bool = False
    faults: frozenset[FaultKind] = frozenset(FaultKind)
    healthy_min: Annotated[int, Range(ge=1, le=10_000)] = 2
    schedule: ScheduleSettings | None = None


class Fault(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """A fault of one instance.

    Attributes:
        repeat_s: Of `KILL`: time until the next instance is killed; 0: only one is.
        delay_s: Of `DELAY`.
        status: Of `ERRORS`: HTTP status of the responses.
        percent: Share of the calls that are delayed or fail.
        upstream: Of `RESET` and `EXHAUST`: the service that the instance calls.
    """

    kind: FaultKind
    repeat_s: float = 0.0
    delay_s: float = 0.0
    status: int = 0
    percent: float = 100.0
    upstream: str = ""


class State(enum.Enum):
    """States of an experiment."""

    CHECKING = "checking"  #: calls are measured before the fault
    REFUSED = "refused"
    RUNNING = "running"  #: the fault is ordered again and again
    AFTER = "after"  #: the fault is no longer ordered, and calls are still measured
    DONE = "done"


class Point(msgspec.Struct, frozen=True, array_like=True):
    """Calls to a service within five seconds."""

    calls: int
    errors: int
    p99_ms: float


class CallerPoint(msgspec.Struct, frozen=True, array_like=True):
    """Calls of one caller during the fault."""

    calls: int
    errors: int


class Experiment(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """An experiment: a fault of one instance for a limited time.

    Attributes:
        node: Host of the instance.
        instance: Id of the instance on this host.
        for_s: Duration of the fault.
        reason: Reason for a refusal, or for an early end; "" if the fault lasted its whole time.
        author: The person who has started it.
        began_ms: Wall time when the fault began, for display; 0: not yet.
        before, during, after: What all callers saw.
        callers: What each caller saw during the fault.
        hit: Calls that a sidecar has delayed or let fail; for other faults, calls that have failed
            at the instance. None: not known.
        calls_before: Calls to the instance in the minute before the fault; None: not known.
        request_id: Id of the request that has started it.
    """

    service: str
    node: str
    instance: str
    fault: Fault
    for_s: float
    state: State = State.CHECKING
    reason: str = ""
    author: str = ""
    began_ms: int = 0
    before: tuple[Point, ...] = ()
    during: tuple[Point, ...] = ()
    after: tuple[Point, ...] = ()
    callers: Mapping[str, CallerPoint] = {}
    hit: int | None = None
    calls_before: int | None = None
    request_id: str = ""

    @property
    def is_open(self) -> bool:
        """True until the fault has ended, or was refused."""
        return self.state in (State.CHECKING, State.RUNNING)


class ClusterAgreement(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Agreement of the cluster's operators to experiments.

    Attributes:
        enabled: They agree.
        until_ms: End of the agreement, in milliseconds since the Unix epoch; 0: no end.
        hours: Times at which faults may begin, such as "Mon-Fri 09:00-15:00"; "": always.
        time_zone: Time zone of `hours`, such as "Europe/Berlin".
        seed: Decides when and where scheduled faults happen.
    """

    enabled: bool = False
    until_ms: int = 0
    hours: str = ""
    time_zone: str = "UTC"
    seed: str = ""
