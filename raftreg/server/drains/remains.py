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
        age_s: Time since the start of the maintenance.
    """
    if age_s < SPREAD_S:
        yield True, Sentence("Callers are learning of the maintenance.")
    for row in state.catalog.services_of(drain.node):
        count = None if connections is None else connections.get(row.id, 0)
        if (
            count == 0
            or not row.port
            or fold(mesh_service(row) or row.name) not in map(fold, drain.services)
        ):
            continue
        if drain.service_id not in ("", row.id, row.proxy.get("DestinationServiceID")):
            continue
        service = mesh_service(row) or row.name
        is_early = age_s < stored_settings(state.config, service).timeouts.drain_s
        plain = "uncounted connections" if count is None else counted(count, "open connection")
        text = f"{row.id} has {plain} at port {row.port}."
        sentence = Sentence(text, f"An instance has {plain}.", (("service", service),))
        yield is_early or (is_sidecar(row) and count is not None), sentence
