"""States of breakers on their way: the latest of each sender counts, and the worst are kept."""

from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.stats.breaker_rows import rank
from raftreg.mesh.stats.breaker_table import SILENT_S, BreakerTable, worst
from raftreg.mesh.stats.breaker_view import breakers_json
from tests.mesh.report_stand import breaker

OPEN = breaker(State.OPEN, age_s=30.0)
WORST_FIRST = [
    OPEN,
    breaker(State.HALF_OPEN),
    breaker(in_flight=100),
    breaker(in_flight=50, ejected=1),
    breaker(in_flight=90),
    breaker(in_flight=10),
    breaker(None),
]


def test_what_needs_attention_comes_first() -> None:
    """Open and half-open breakers, full bulkheads, ejections; then by the use of the bulkhead."""
    shuffled = [WORST_FIRST[number] for number in (3, 0, 6, 2, 5, 1, 4)]
    assert sorted(shuffled, key=rank) == WORST_FIRST


def test_the_latest_rows_of_a_sender_count() -> None:
    """Until there was no report for some time."""
    table = BreakerTable(10)
    table.put("a", [OPEN], 100.0, "n1")
    table.put("b", [breaker()], 104.0)
    table.put("a", [breaker(State.HALF_OPEN, age_s=35.0)], 105.0, "n1")
    known = worst(table.rows(106.0), 10)
    assert [(each.node, each.row.state, each.since_s) for each in known] == [
        ("n1", State.HALF_OPEN, 70.0),
        ("", State.CLOSED, 44.0),
    ]
    assert [each.node for each in table.rows(104.5 + SILENT_S)] == ["n1"]
    table.put("a", [], 106.0 + SILENT_S)
    assert len(table) == 0


def test_a_full_table_keeps_the_open_breakers() -> None:
    """However many closed ones there are."""
    table = BreakerTable(100)
    table.put("first", [OPEN], 0.0)
    for number in range(500):
        table.put(f"s{number}", [breaker()] * 3, 1.0)
        assert len(table) <= 100
        assert len(table) == len(table.rows(1.0))
    assert worst(table.rows(1.0), 1)[0].row is OPEN


def test_breakers_are_counted_by_target() -> None:
    """Each one is in one count. Targets beyond the limit are summed."""
    table = BreakerTable(100)
    table.put("a", [OPEN, breaker(in_flight=100), breaker(None)], 100.0, "n1")
    table.put("b", [breaker(State.HALF_OPEN, "db"), breaker(service="mail")], 100.0)
    table.put("c", [breaker(service="mail"), breaker(service="zoo")], 100.0)
    found = breakers_json(table.rows(100.0), 1_000_000.0, 2)
    counts = [tuple(each.values()) for each in found["Edges"]]
    assert counts == [
        ("web", "api", "api.default.default.dc1", 1, 0, 1, 1),
        ("web", "db", "db.default.default.dc1", 0, 1, 0, 0),
        ("*", "*", "*", 0, 0, 3, 0),
    ]
    assert len(found["Rows"]) == 2
    assert (found["Rows"][0]["Node"], found["Rows"][0]["State"]) == ("n1", "open")
    assert found["Rows"][0]["Since"] == "1970-01-12T13:47:50+00:00"
