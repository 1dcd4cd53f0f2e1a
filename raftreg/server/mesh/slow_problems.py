"""The warning of an instance that is far slower than its peers. Pure."""

from collections.abc import Iterable
from shlex import quote
from typing import Final

from raftreg.core.catalog.rows import mesh_service
from raftreg.core.catalog.sidecars import is_sidecar, represented
from raftreg.core.config.entries.chaos import EXPERIMENT
from raftreg.core.state import State
from raftreg.mesh.chaos.gates import experiment
from raftreg.mesh.stats.slow_calls import QUIET_S, Slow
from raftreg.mesh.stats.traffic import OTHERS
from raftreg.model import ServiceInstance, Status
from raftreg.problems import Found, Problem
from raftreg.wording import duration_text

INSTANCES_MAX: Final = 100


def slow_instances(found: Iterable[Slow], state: State, wall_s: float) -> Found:
    """Yield a warning for each slow instance that gets calls, with its first path in `found`."""
    seen: set[str] = set()
    for slow in found:
        if len(seen) >= INSTANCES_MAX:
            return
        row = None if slow.instance in seen else _serving(state, slow.instance)
        if row is not None:
            seen.add(slow.instance)
        yield None if row is None else _problem(slow, row, state, wall_s)


def _serving(state: State, key: str) -> ServiceInstance | None:
    """Return the instance with a key, or behind that sidecar; None if it is critical or gone."""
    node, _, service_id = key.partition("/")
    row = state.catalog.service(node, service_id)
    if row is None:
        return None
    rows = represented(state.catalog, row, mesh_service(row), ()) if is_sidecar(row) else []
    behind = rows[0] if len(rows) == 1 else row
    checks = (*state.catalog.health_checks(row), *state.catalog.health_checks(behind))
    return None if any(check.status is Status.CRITICAL for check in checks) else behind


def _problem(slow: Slow, row: ServiceInstance, state: State, wall_s: float) -> Problem | None:
    """Return the warning; None after a chaos experiment, whose calls are still in the samples.

    It names no path: a path may hold a person's name, and every user of a host reads problems.
    """
    service = mesh_service(row) or row.name
    calls = "Its calls" if slow.path == OTHERS else "Its calls to one path"
    fact = (
        f"{row.id} on {row.node} is far slower than the other instances of {service}. {calls} "
        f"typically take {duration_text(slow.typical_s)}, theirs {duration_text(slow.peers_s)}."
    )
    remedy = (
        "Compare its log and the load of its host with theirs. "
        f"`raftreg mesh top --once --service {quote(slow.service)} --paths` shows the slow paths."
    )
    for entry in state.config.of_kind(EXPERIMENT):
        is_here = (entry.body.get("Node"), entry.body.get("Instance")) == (row.node, row.id)
        each = experiment(state.config, entry.name) if is_here else None
        if each and wall_s < each.began_ms / 1000 + each.for_s + QUIET_S:
            if not each.is_open:
                return None
            fact += f" Chaos experiment {entry.name} injects a fault there."
            remedy = f"Wait for its end, or run `raftreg chaos stop {quote(entry.name)}`."
    return Problem(
        "instance_slow",
        fact,
        remedy,
        warning=True,
        subject=f"service {service}",
        part=f"{row.node}/{row.id}",
        reads=tuple(sorted({("service", service), ("service", slow.service), ("node", row.node)})),
        effect_of="calls_failing",
    )
