"""Measures the CPU time of the mesh's decisions about a call, and the share of each guard.

The share of a guard is the time with it, less the time without it. Decisions are measured alone,
because the time of a breaker is far below the variation between runs of whole requests.
"""

import itertools
import random
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from bench.report import Row
from raftreg.dataplane.telemetry.calls import CallMeter
from raftreg.mesh.decide import Mesh
from raftreg.mesh.events import Event
from raftreg.mesh.resilience.adaptive import Sample
from raftreg.mesh.resilience.bulkhead import Bulkhead
from raftreg.mesh.route import direct_routes
from raftreg.mesh.settings import ServiceSettings
from raftreg.mesh.types import Call, Instance, Outcome
from raftreg.mesh.upstream import MeshTable, Moment, UpstreamConfig

SERVICE = "api"
INSTANCES = 3
CALLS = 2_000  #: per turn; with short turns, other load affects all variants equally
#: Time between two calls, and duration of each, on the clock of the decisions.
_STEP_S = 0.001
_CALL = Call(method="GET", headers={"host": SERVICE, "accept": "*/*"}, source="web")
_ANSWERED = Outcome(status=200, duration_s=_STEP_S)

#: Settings that switch off one guard.
_WITHOUT: Final[Mapping[str, dict[str, Any]]] = {
    "the breaker": {"breaker": None},
    "outlier ejection": {"outlier": None},
    "learned waits": {"learn": None},
}

OneCall = Callable[[], None]


def time_decisions(turns: int) -> list[Row]:
    """Measure all variants in alternation, by the CPU time of the calling thread."""
    whole = _call(CallMeter().tell)
    without = {name: _call(CallMeter().tell, **off) for name, off in _WITHOUT.items()}
    without["metrics"] = _call(_nobody)
    alone = {"the bulkhead": _place()}
    whole_us: list[float] = []
    parts_us: dict[str, list[float]] = {name: [] for name in (*without, *alone)}
    for _ in range(turns):
        whole_us.append(_time_us(whole))
        for name, call in without.items():
            parts_us[name].append(whole_us[-1] - _time_us(call))
        for name, call in alone.items():
            parts_us[name].append(_time_us(call) - _time_us(_nothing))
    parts = [_row(f"of it {name}", part_us) for name, part_us in parts_us.items()]
    return [_row("CPU time of all decisions on a call", whole_us), *parts]


def _row(name: str, samples_us: list[float]) -> Row:
    return Row(name=name, unit="µs", samples=samples_us)


def _time_us(call: OneCall) -> float:
    """Return the CPU time of one call, in microseconds."""
    began_s = time.thread_time()
    for _ in range(CALLS):
        call()
    return (time.thread_time() - began_s) / CALLS * 1e6


def _call(sink: Callable[[Event], None], **changed: Any) -> OneCall:
    """Return a function that executes one call from begin to end, with changed settings."""
    settings = msgspec.structs.replace(ServiceSettings(), **changed)
    table = MeshTable(
        upstreams={SERVICE: UpstreamConfig(routes=direct_routes(SERVICE))},
        settings={SERVICE: settings},
    )
    mesh = Mesh(random.Random(1), sink, table=table, moment=Moment(0.0, 0.0))
    instances = [
        Instance(key=f"node/{number}", address="127.0.0.1", port=8000 + number)
        for number in range(INSTANCES)
    ]
    mesh.update(SERVICE, instances, 0.0)

    clock = itertools.count()

    def once() -> None:
        now_s = next(clock) * _STEP_S
        call = mesh.begin(SERVICE, _CALL, now_s, request_target="/")
        call.finished(_ANSWERED, now_s + _STEP_S)
        call.close(now_s + _STEP_S)

    return once


def _place() -> OneCall:
    """Return a function that enters and leaves a bulkhead."""
    bulkhead = Bulkhead(ServiceSettings().bulkhead)

    def once() -> None:
        bulkhead.leave(bulkhead.enter(0.0), Sample.MEASURED, _STEP_S)

    return once


def _nothing() -> None:
    """Do nothing, to measure the cost of a function call."""


def _nobody(event: Event) -> None:
    """Ignore an event."""
