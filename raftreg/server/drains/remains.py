"""Describes what the reboot of a drained host would still interrupt. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Final

from raftreg.core.catalog.rows import mesh_service
from raftreg.core.catalog.sidecars import is_sidecar
from raftreg.core.changes import fold
from raftreg.core.drains import Drain
from raftreg.core.state import State
from raftreg.mesh.settings_reader import stored_settings
from raftreg.model import SERVER_SERVICE
from raftreg.server.cluster.members import Member
from raftreg.server.drains.guard import Sentence
from raftreg.wording import counted, listed

#: Time in which a change of the catalog reaches the agents and proxies of callers.
SPREAD_S: Final = 2.0
_KEYS_MAX: Final = 1000


def held(state: State, drain: Drain, servers: Sequence[Member]) -> Iterator[Sentence]:
    """Yield the leadership and the locks of a drained host."""
    if drain.service_id:
        return
    voters = [each for each in servers if each.voter]
    if len(voters) > 1 and any(it.leader and fold(it.name) == fold(drain.node) for it in voters):
        yield Sentence("It leads the cluster.")
    sessions = state.sessions_of.get(drain.node, ())
    locked = chain.from_iterable(state.kv.held.get(each, ()) for each in sessions)
    if keys := sorted(islice(locked, _KEYS_MAX)):
        plain = f"It holds {counted(len(keys), 'lock')}"
        reads = tuple(("key", key) for key in keys)
        yield Sentence(f"{plain}: {listed(keys)}.", f"{plain}.", reads)


def in_use(
    state: State, drain: Drain, connections: Mapping[str, int] | None, age_s: float
) -> Iterator[tuple[bool, Sentence]]:
    """Yield the instances with connections, each with whether waiting helps.

    Callers in the mesh close their connections to a sidecar when their calls have ended. Other
    callers may keep an idle connection for ever, so they get the service's `Timeouts.Drain`.

    Args:
        state: The registry.
        drain: An active drain.
        connections: Open connections by the id of an instance; None if they are unknown.
        age_s: Time since the start of the maintenance; if they are unknown, of the counting.
    """
    for row in state.catalog.services_of(drain.node):
        service = mesh_service(row) or row.name
        is_drained = drain.service_id in ("", row.id, row.proxy.get("DestinationServiceID"))
        if not (is_drained and row.port and service != SERVER_SERVICE):
            continue
        grace_s = max(stored_settings(state.config, service).timeouts.drain_s, 2 * SPREAD_S)
        if connections is None:
            yield age_s < grace_s, Sentence("Its agent has not counted the open connections.")
        elif count := connections.get(row.id):
            text = counted(count, "open connection")
            reads = (("service", service),)
            found = Sentence(f"{row.id} has {text}.", f"An instance has {text}.", reads)
            yield age_s < grace_s or is_sidecar(row), found
