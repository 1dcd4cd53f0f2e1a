"""In a registry ten times as large, no route executes more bytecodes than its scope allows."""

import re
from types import ModuleType

import pytest

from bench.operations.routes import TABLES
from tests.speed.growth import misses

#: Routes that miss their goal, with the cause. Remove a route when it no longer does.
KNOWN = {
    "GET /v1/internal/ui/service-topology/svc-1?kind=": "no index has the callers of a service",
    "GET /v1/mesh/config/warnings?revision={first}": "it follows all calls of the mesh",
    "PUT /v1/mesh/config?declared&plan&dry-run&warnings": "likewise, on a copy of all entries",
    "GET /v1/mesh/config/versions?limit=20": "versions are kept by entry, not by time",
    "agent: GET /v1/agent/self": "after a change of a node or a check, it counts the members",
    "agent: POST /v1/agent/mesh/config": "after a write of an entry, it reads all routing entries",
}
#: The simulator has neither the thread of the history nor clients on a host's loopback address.
_NOT_SIMULATED = re.compile(r"/v1/history|, history|/chaos/orders|/v3/discovery")


@pytest.mark.parametrize("table", TABLES, ids=lambda table: table.__name__.rpartition(".")[2])
def test_routes_grow_as_their_scope_allows(table: ModuleType) -> None:
    operations = [each.operation() for each in table.calls()]
    found = misses([each for each in operations if not _NOT_SIMULATED.search(each.name)])
    known = KNOWN.keys() & {each.name for each in operations}
    assert found.keys() == known, "\n".join(
        f"{name}: {found[name]}" for name in found.keys() - known
    )


def test_known_misses_exist() -> None:
    assert KNOWN.keys() <= {each.operation().name for table in TABLES for each in table.calls()}
