"""States of a proxy's breakers and bulkheads, for its reports."""

from raftreg.dataplane.engine import MeshEngine
from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.stats.breaker_rows import EJECTED_MAX, PROXY_ROWS_MAX, BreakerRow, worst
from raftreg.mesh.stats.traffic import NAME_CHARS_MAX
from raftreg.mesh.target import TargetState


def breaker_rows(engine: MeshEngine) -> tuple[BreakerRow, ...]:
    """Return the present states of the called targets, at most `PROXY_ROWS_MAX`, the worst first.

    An open breaker that would admit the next call as a trial counts as half-open: without calls it
    would be shown as open for ever.
    """
    now_s = engine.now_s()
    return worst((_row(each, now_s) for each in engine.outbound.targets()), PROXY_ROWS_MAX)


def _row(target: TargetState, now_s: float) -> BreakerRow:
    shown, barred = target.snapshot(), sorted(target.barred())
    state = shown.breaker
    if state is State.OPEN and not target.retry_after_s(now_s):
        state = State.HALF_OPEN
    return BreakerRow(
        service=target.upstream[:NAME_CHARS_MAX],
        target=target.target.id[:NAME_CHARS_MAX],
        state=state,
        age_s=max(now_s - target.closed_s, 0.0),
        in_flight=target.bulkhead.in_flight,
        waiting=target.bulkhead.waiting,
        limit=target.bulkhead.limit,
        instances=shown.instances,
        ejected=len(barred),
        ejected_keys=tuple(key[:NAME_CHARS_MAX] for key in barred[:EJECTED_MAX]),
    )
