"""The scenario `operations` covers all routes, and judges each operation by its goals."""

from collections import Counter, defaultdict

from bench.operations.operation import Operation, Scope
from bench.operations.routes import LEFT_OUT, calls
from bench.operations.table import operations
from bench.scenarios.operations import CONSUL, OURS, Result, summary
from tests.bench.routes import agent_application, reached, routes_of
from tests.openapi.document import application


async def test_every_route_has_either_a_call_or_a_reason() -> None:
    """The routes for a server's own host have the handlers of an agent, which gets their calls."""
    server, agent = application(), agent_application()
    requests = [each.request for each in calls()]
    at_agent = [each for each in requests if each.agent]
    missing = routes_of(server) - await reached(server, requests)
    missing |= routes_of(agent) - await reached(agent, at_agent)
    assert missing == {route for routes in LEFT_OUT.values() for route in routes}


def test_names_are_unique() -> None:
    assert [name for name, n in Counter(each.name for each in operations()).items() if n > 1] == []


def _result(name: str, scope: Scope, ours: tuple, consul: tuple = (), **fields: float) -> Result:
    samples = defaultdict(list)
    for system, costs in ((OURS, ours), (CONSUL, consul)):
        for factor, cost in zip((1, 10), costs, strict=False):
            samples[system, factor].append(cost)
    return Result(Operation(name=name, scope=scope, run=None, **fields), samples)


def test_the_table_is_sorted_by_the_larger_gap_to_a_goal() -> None:
    failed = _result("failed", Scope.ONE, ())
    failed.errors[OURS, 1] = "status 500"
    rows = summary(
        "plain",
        [
            failed,
            _result("list", Scope.ALL, (1, 9)),
            _result("scan", Scope.ONE, (1, 9), (9, 9)),
            _result("slow", Scope.ONE, (3, 3), (1, 2)),
            _result("undo", Scope.ALL, (3, 6), (2, 3), consul_times=2),
        ],
    )
    assert [(row.median, row.note) for row in rows] == [
        (1, "worst: scan"),
        (1, "worst: slow"),
        (1, "worst: failed"),
    ]
    assert [(cells[0], cells[2]) for cells in rows[0].details.rows] == [
        ("scan", "6.00"),
        ("slow", "3.00"),
        ("undo", "1.00"),
        ("list", "0.75"),
        ("failed", ""),
    ]
