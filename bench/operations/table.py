"""All operations. Tests fail for a route, a command or a method that has none."""

from bench.operations import clients, commands, routes
from bench.operations.operation import Operation


def operations() -> list[Operation]:
    """Return the operations in the order of measuring."""
    return [*routes.operations(), *clients.operations(), *commands.operations()]
