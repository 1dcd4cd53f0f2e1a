"""An ordinary call of each route."""

from bench.holds.request import Request
from bench.operations.operation import Operation, Scope


def operations() -> list[Operation]:
    """Return the operations."""
    request = Request("GET /v1/kv/app/0000001")
    return [
        Operation(
            name=request.name,
            scope=Scope.ONE,
            run=lambda site, kept: site.send(request, kept),
            at_once=16,
            in_consul=True,
        )
    ]
