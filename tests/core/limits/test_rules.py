"""Limits of the catalog and of sessions: the same for all commands, and only for growth."""

from typing import Any

import pytest
from msgspec.structs import replace

from raftreg.core import levels
from raftreg.core.apply import DECLARATIONS
from raftreg.core.commands import (
    CatalogVerb,
    CheckOp,
    Command,
    Deregister,
    KVOp,
    KVVerb,
    NodeOp,
    NodeSync,
    Register,
    ServiceOp,
    SessionCreate,
    SessionDestroy,
    Txn,
)
from raftreg.core.limits import rules as limits
from raftreg.core.results import Refused
from raftreg.model import Check, Node, ServiceAddress, ServiceInstance, Session, Status
from tests.core.registry_rig import Registry, web, web_check

NODE = Node(name="n1", id="id-n1", address="10.0.0.1")
LARGE = "x" * 900_000
PAIRS = {f"k{number}": "v" for number in range(100)}
SET = CatalogVerb.SET
Row = Node | ServiceInstance | Check

OVERSIZED: list[tuple[Row, str]] = [
    (web(tags=(LARGE,)), "bytes in the tags of an instance: 900000, the limit is 65536"),
    (web(tags=tuple(map(str, range(90_000)))), "tags of an instance: 90000, the limit is 1024"),
    (replace(web(), name="é" * 513), "address or kind of an instance: 1026, the limit is 1024"),
    (web(meta=PAIRS), "Meta pairs of an instance: 100, the limit is 64"),
    (web(meta={"k": LARGE}), "bytes in Meta of an instance"),
    (web(tagged_addresses=dict.fromkeys(PAIRS, ServiceAddress("a", 1))), "addresses of an ins"),
    (web(tagged_addresses={LARGE: ServiceAddress("a", 1)}), "bytes in the tagged addresses"),
    (web(proxy={"Config": {"a": LARGE}}), "Proxy and Connect"),
    (web_check(output=LARGE), "output of a check: 900000"),
    (web_check(notes=LARGE), "notes of a check: 900000"),
    (web_check(name=LARGE), "type of a check: 900000"),
    (web_check(definition={"Body": LARGE}), "definition of a check"),
    (replace(NODE, address=LARGE), "datacenter of a node: 900000"),
    (replace(NODE, meta=PAIRS), "Meta pairs of a node: 100"),
    (replace(NODE, tagged_addresses=PAIRS), "tagged addresses of a node: 100"),
]


def writes_of(row: Row) -> list[Command]:
    """Return all commands that write a row."""
    if isinstance(row, Node):
        operation = NodeOp(verb=SET, node=row)
        return [Register(node=row), NodeSync(node=row), Txn(operations=(operation,))]
    if isinstance(row, Check):
        return writes_of_checks(row)
    return [
        Register(node=NODE, service=row),
        NodeSync(node=NODE, services=(row,)),
        Txn(operations=(ServiceOp(verb=SET, service=row),)),
    ]


def writes_of_checks(*rows: Check) -> list[Command]:
    """Return all commands that write these checks."""
    operations = tuple(CheckOp(verb=SET, check=row) for row in rows)
    return [
        Register(node=NODE, checks=rows),
        NodeSync(node=NODE, checks=rows),
        Txn(operations=operations),
    ]


def checks(count: int, service_id: str = "web-1", prefix: str = "c") -> tuple[Check, ...]:
    """Return checks of an instance, or of the node."""
    ids = (f"{prefix}{number}" for number in range(count))
    return tuple(Check(node="n1", check_id=each, service_id=service_id) for each in ids)


def with_web(level: int = levels.NEWEST, **fields: Any) -> Registry:
    """Return a registry with one instance."""
    registry = Registry(level)
    registry.host("n1", web(), **fields)
    return registry


def lock(key: str, session: str) -> KVOp:
    """Return the operation that acquires a lock."""
    return KVOp(verb=KVVerb.LOCK, key=key, session=session)


@pytest.mark.parametrize(("row", "text"), OVERSIZED, ids=[text for _, text in OVERSIZED])
def test_a_large_row_is_refused_by_every_command_unless_it_is_stored(row: Row, text: str) -> None:
    for command in writes_of(row):
        assert text in with_web().refusal(command)
        older = with_web(levels.FIRST)
        refused = DECLARATIONS[type(command)].refusal(older.state, command)
        assert refused is not None
        assert refused.http_status == 413
        assert older.apply(command).deltas
        older.state.level = levels.NEWEST
        assert not isinstance(older.run(command), Refused)


def test_a_stored_large_row_changes_its_health_and_shrinks_but_does_not_grow() -> None:
    registry = with_web(levels.FIRST, checks=(web_check(notes=LARGE), *checks(3000)))
    registry.state.level = levels.NEWEST
    failed = web_check(Status.CRITICAL, notes=LARGE, output="down")
    assert registry.apply(Register(node=NODE, checks=(failed,))).deltas
    assert "notes" in registry.refusal(Register(node=NODE, checks=(web_check(notes=LARGE + "x"),)))
    assert registry.apply(Register(node=NODE, checks=(web_check(notes=LARGE[1:]),))).deltas
    assert registry.run(Deregister(node="n1")) is True
    assert registry.state.size_bytes == 0


@pytest.mark.parametrize("owner", ["web-1", ""])
def test_checks_are_counted_over_all_requests(owner: str) -> None:
    registry = with_web()
    most = limits.OWN_CHECKS_MAX
    room = most - registry.state.catalog.check_count("n1", owner)
    assert ": 300" in registry.refusal(Register(node=NODE, checks=checks(3000, owner)))
    assert registry.run(Register(node=NODE, checks=checks(room, owner))) is True
    for command in writes_of_checks(*checks(1, owner, "more")):
        assert f": {most + 1}, the limit is {most}" in registry.refusal(command)
    others = checks(room, owner, "other")
    assert registry.run(NodeSync(node=NODE, services=(web(),), checks=others, full=True)) is True
    maintenance = f"_service_maintenance:{owner}" if owner else "_node_maintenance"
    row = Check(node="n1", check_id=maintenance, service_id=owner)
    assert registry.run(Register(node=NODE, checks=(row,))) is True


def test_a_check_that_moves_counts_for_its_new_instance(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OWN_CHECKS_MAX", 2)
    registry = with_web(checks=(*checks(2), *checks(1, "", "host")))
    moved = checks(1, "web-1", "host")
    assert "checks of an instance: 3" in registry.refusal(Register(node=NODE, checks=moved))


def test_the_rows_of_a_node_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "NODE_INSTANCES_MAX", 1)
    monkeypatch.setattr(limits, "NODE_CHECKS_MAX", 3)
    registry, other = with_web(checks=checks(2)), web(service_id="web-2")
    for command in writes_of(other):
        assert "instances of a node: 2, the limit is 1" in registry.refusal(command)
    for command in writes_of(web_check()):
        assert "checks on a node: 4, the limit is 3" in registry.refusal(command)
    assert registry.run(NodeSync(node=NODE, services=(other,), remove_services=("web-1",))) is True


def test_a_command_may_not_write_the_checks_of_an_instance_again_and_again() -> None:
    registry = with_web(checks=checks(limits.OWN_CHECKS_MAX))
    versions = tuple(web(tags=(str(number),)) for number in range(100))
    operations = tuple(ServiceOp(verb=SET, service=row) for row in versions)
    for command in (NodeSync(node=NODE, services=versions), Txn(operations=operations)):
        assert ": 25700, the limit is 4096" in registry.refusal(command)


def test_a_large_node_is_removed_by_itself_and_not_in_a_transaction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A transaction that fails afterwards would take as long, and could be repeated."""
    registry = with_web(checks=checks(10))
    monkeypatch.setattr(limits, "WRITTEN_ROWS_MAX", 10)
    renamed = NodeOp(verb=SET, node=replace(NODE, name="n2"))
    for operation in (NodeOp(verb=CatalogVerb.DELETE, node=NODE), renamed):
        assert "changed by a transaction: 13" in registry.refusal(Txn(operations=(operation,)))
    assert registry.apply(Deregister(node="n1")).deltas


def test_sessions_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "NODE_SESSIONS_MAX", 2)
    monkeypatch.setattr(limits, "SESSIONS_MAX", 3)
    registry = with_web()
    registry.host("n2")

    def refusal(node: str, **fields: Any) -> str:
        return registry.refusal(SessionCreate(session=Session(id="s", node=node, **fields)))

    assert "name or TTL of a session" in refusal("n1", name=LARGE)
    assert "checks of a session: 65" in refusal("n1", node_checks=("serfHealth",) * 65)
    registry.session("s1")
    registry.session("s2")
    assert "sessions of a node: 3" in refusal("n1")
    registry.session("s3", "n2")
    assert "too many sessions: 4" in refusal("n2")


def test_the_locks_of_all_sessions_of_a_node_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "NODE_LOCKS_MAX", 2)
    registry = with_web()
    registry.session("s1")
    registry.session("s2")
    assert registry.run(lock("a", "s1")) is True
    both = Txn(operations=(lock("b", "s1"), lock("c", "s2")))
    assert "locks of a node's sessions: 3, the limit is 2" in registry.refusal(both)
    assert registry.run(lock("b", "s2")) is True
    assert registry.run(lock("b", "s2")) is True
    assert registry.run(lock("b", "s1")) is False
    assert "sessions: 3" in registry.refusal(lock("c", "s2"))
    registry.run(SessionDestroy(id="s1"))
    assert registry.run(lock("c", "s2")) is True


def test_ten_times_the_usual_sizes_are_allowed() -> None:
    registry = Registry()
    services = [web(service_id=f"web-{number}") for number in range(1000)]
    rows = tuple(check for row in services for check in checks(2, row.id, f"{row.id}:"))
    registry.host("n1", *services, checks=rows)
    for number in range(3000):
        registry.session(f"s{number}")
    assert limits.NODE_LOCKS_MAX >= 10_000 + 3000
    assert registry.run(lock("a", "s0")) is True
