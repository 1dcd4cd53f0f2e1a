"""The work of `apply` grows with the rows that a command names, not with products of sizes."""

import sys
from collections.abc import Callable
from typing import Any

import pytest

from raftreg.core.apply import DECLARATIONS
from raftreg.core.catalog.table import Catalog
from raftreg.core.commands import (
    CatalogVerb,
    Command,
    Deregister,
    KVOp,
    KVVerb,
    NodeOp,
    NodeSync,
    Register,
    SessionDestroy,
    SetLiveness,
    Txn,
)
from raftreg.core.results import Refused
from raftreg.errors import TooLarge
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.server.catalog.json import catalog_registration
from tests.core.registry_rig import Registry, web, web_check

NODE = Node(name="n1", id="id-n1", address="10.0.0.1")
#: Fills a registry to a size, and returns the command to measure.
Case = Callable[[Registry, int], Command]


def lines_run(work: Callable[[], object]) -> int:
    """Return the number of lines of Python, and of turns of loops, that a call runs."""
    count = 0

    def trace(*_: Any) -> Any:
        nonlocal count
        count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


def services(count: int, name: Callable[[int], str] = "s{}".format) -> list[ServiceInstance]:
    """Return instances of different services."""
    return [ServiceInstance(node="n1", id=f"s{n}", name=name(n)) for n in range(count)]


def node_checks(count: int) -> tuple[Check, ...]:
    """Return passing checks of the node."""
    return tuple(Check(node="n1", check_id=f"c{n}", status=Status.PASSING) for n in range(count))


def locks_of_a_session(registry: Registry, size: int) -> Command:
    registry.host()
    registry.session()
    for number in range(10 * size):
        registry.kv(KVVerb.LOCK, f"k{number}", session="s1")
    return SessionDestroy(id="s1")


def sessions_of_a_host(registry: Registry, size: int) -> Command:
    registry.host()
    for number in range(10 * size):
        registry.session(f"s{number}")
        registry.kv(KVVerb.LOCK, f"k{number}", session=f"s{number}")
    return SetLiveness(node="n1", alive=False)


def checks_and_sessions(registry: Registry, size: int) -> Command:
    registry.host(checks=node_checks(size))
    for number in range(size):
        registry.session(f"s{number}")
    return NodeSync(node=NODE, full=True)


def checks_and_instances(registry: Registry, size: int) -> Command:
    registry.host("n1", *services(size))
    return Register(node=NODE, checks=node_checks(size))


def removal_of_a_node(registry: Registry, size: int) -> Command:
    registry.host("n1", *services(size), checks=node_checks(size))
    return Deregister(node="n1")


def writes_of_a_node(registry: Registry, size: int) -> Command:
    registry.host("n1", *services(size))
    nodes = (Node(name="n1", address=f"a{number}") for number in range(size // 2))
    return Txn(operations=tuple(NodeOp(verb=CatalogVerb.SET, node=node) for node in nodes))


def spellings_of_a_name(registry: Registry, size: int) -> Command:
    cases = str.maketrans("01", "aA")
    registry.host("n1", *services(2 * size, lambda number: f"{number:010b}".translate(cases)))
    return NodeSync(node=NODE, remove_services=tuple(f"s{number}" for number in range(size)))


CASES: list[Case] = [
    locks_of_a_session,
    sessions_of_a_host,
    checks_and_sessions,
    checks_and_instances,
    removal_of_a_node,
    writes_of_a_node,
    spellings_of_a_name,
]


@pytest.mark.parametrize("case", CASES)
def test_four_times_the_rows_take_four_times_the_work(case: Case) -> None:
    def lines(size: int) -> int:
        registry = Registry()
        command, results = case(registry, size), []
        assert DECLARATIONS[type(command)].effort(registry.state, command) >= size
        count = lines_run(lambda: results.append(registry.run(command)))
        assert not isinstance(results[0], Refused)
        return count

    assert lines(200) < 4.5 * lines(50)


def test_a_view_loads_checks_of_a_node_with_many_instances_in_linear_time() -> None:
    def lines(size: int) -> int:
        registry = Registry()
        registry.host("n1", *services(size))
        for check in node_checks(size):
            registry.run(Register(node=NODE, checks=(check,)))
        view, rows = Catalog(registry.state.index), list(registry.state.catalog.rows())
        return lines_run(lambda: view.apply_deltas(rows))

    assert lines(200) < 4.5 * lines(50)


def test_lock_delays_that_have_passed_are_removed() -> None:
    registry = Registry()
    registry.host()
    for number in range(3000):
        registry.session(lock_delay_s=1.0)
        registry.kv(KVVerb.LOCK, f"k{number}", session="s1")
        registry.run(SessionDestroy(id="s1"))
        registry.now_ms += 100
    assert 10 <= len(registry.state.lock_delays) < 1100


def test_usual_writes_on_a_large_host_have_a_small_effort() -> None:
    registry = Registry()
    registry.host("n1", *services(1000))
    assert DECLARATIONS[KVOp].effort(registry.state, KVOp(verb=KVVerb.SET, key="a")) == 1
    effort = DECLARATIONS[Register].effort
    assert effort(registry.state, Register(node=NODE, service=web(), checks=(web_check(),))) == 3


def test_too_many_checks_are_refused_before_they_are_read() -> None:
    body = {"Node": "n1", "Address": "a", "Checks": ["no check"] * 55_000}
    with pytest.raises(TooLarge, match="55000, the limit is 4096"):
        catalog_registration(body, datacenter="dc1")
