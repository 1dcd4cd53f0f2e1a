"""Protects the keys whose former values the history never keeps (`history.skip_values`).

A deletion by a prefix takes every key that begins with it, as in Consul. The undo makes that safe,
but not for these keys. So only a prefix at or below theirs may delete them.
"""

from collections.abc import Iterable

from raftreg.core.commands import KVOp, KVVerb
from raftreg.core.results import quoted
from raftreg.core.txn import Operation
from raftreg.http.params import DEFAULT_READ
from raftreg.server.context import Context


async def refusals(
    context: Context, operations: Iterable[Operation]
) -> tuple[tuple[int, str], ...]:
    """Return the number and the reason of each operation that must not be proposed."""
    skipped = context.settings.history.skip_values
    reached = [
        (number, prefix)
        for number, op in enumerate(operations)
        if isinstance(op, KVOp) and op.verb is KVVerb.DELETE_TREE and not op.key.startswith(skipped)
        for prefix in skipped
        if prefix.startswith(op.key)
    ]
    if reached:
        await context.reads.ready(DEFAULT_READ)  # a server that lags may lack the keys
    return tuple(
        (number, f"the keys below {quoted(prefix)} have no undo: delete that prefix first")
        for number, prefix in reached
        if context.machine.state.kv.under(prefix)
    )
