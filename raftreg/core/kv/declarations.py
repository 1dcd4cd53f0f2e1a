"""Declarations of the commands for keys and transactions."""

from typing import Final

from raftreg.core import txn
from raftreg.core.changes import Changes
from raftreg.core.commands import KVExpire, KVOp, ReapTombstones, Txn
from raftreg.core.declaration import Declaration
from raftreg.core.kv import writes
from raftreg.core.limits import effort, growth
from raftreg.core.limits import rules as limits
from raftreg.core.state import State


def _reap(state: State, command: ReapTombstones, changes: Changes) -> bool:
    """Drop tombstones and an abandoned restore. Watchers are not notified; the result is True."""
    del changes
    state.kv.forget_tombstones(command.up_to_index, None)
    if state.staging is not None and state.staging.is_abandoned(state.time_ms):
        state.staging = None
    return True


COMMANDS: Final = (
    Declaration(
        KVOp,
        writes.write,
        refusal=limits.kv_refusal,
        effort=effort.of_operation,
        stores=lambda state, op: growth.of_operations(state, (op,)),
        purpose=growth.purpose_of,
    ),
    Declaration(
        Txn,
        txn.run,
        refusal=limits.txn_refusal,
        effort=effort.of_txn,
        stores=lambda state, command: growth.of_operations(state, command.operations),
        purpose=lambda command: min(
            map(growth.purpose_of, command.operations), default=growth.Purpose.DATA
        ),
    ),
    Declaration(KVExpire, writes.expire),
    Declaration(ReapTombstones, _reap),
)
