"""Work that a process does by itself, during any request, does not grow with the service names."""

from collections.abc import Callable
from functools import partial

import pytest

from raftreg.core.access.rights import Level, Rights
from raftreg.core.access.visible import VisibleCatalog
from raftreg.core.apply import apply
from raftreg.core.catalog.missed_services import MissedServices
from raftreg.core.commands import Deregister, NodeSync
from raftreg.core.levels import NEWEST
from raftreg.core.snapshots import decoding, encoding
from raftreg.core.state import State
from raftreg.model import Node, ServiceInstance
from tests.speed.counter import count


def filled(services: int) -> State:
    """Return a state with a node that has so many services."""
    state = State()
    state.level = NEWEST
    rows = (ServiceInstance(node="n1", id=f"s{n}", name=f"s{n}") for n in range(services))
    apply(state, NodeSync(node=Node(name="n1", address="10.0.0.1"), services=tuple(rows)), 0)
    return state


def repeated_look(state: State) -> int:
    view = VisibleCatalog(state.catalog, Rights((), Level.READ))
    look = partial(MissedServices("DNS", float).look, view, set())
    look()
    return count(look).total()


def start_of_a_snapshot(state: State) -> int:
    state.lock_delays.update(dict.fromkeys(state.catalog.service_names(), 1000))
    counts = count(lambda: encoding.snapshot(state))
    return sum(n for (_, name), n in counts.items() if name != "CatalogRows.all_services")


def longest_step_of_a_restore(state: State) -> int:
    chunks = list(encoding.snapshot(state))
    steps_count = len(list(decoding.restoring(chunks, NEWEST)))
    step = partial(next, decoding.restoring(chunks, NEWEST), None)
    return max(count(step).total() for _ in range(steps_count + 1))


@pytest.mark.parametrize("work", [repeated_look, start_of_a_snapshot, longest_step_of_a_restore])
def test_bytecodes_in_one_piece_do_not_grow(work: Callable[[State], int]) -> None:
    assert work(filled(2000)) <= 1.2 * work(filled(200))


def test_a_snapshot_has_the_last_changes_of_its_start() -> None:
    state = filled(3)
    before, chunks = list(state.catalog.last_changes()), encoding.snapshot(state)
    apply(state, Deregister(node="n1"), 0)
    assert list(state.catalog.last_changes()) != before
    assert list(decoding.restore(chunks).catalog.last_changes()) == before
