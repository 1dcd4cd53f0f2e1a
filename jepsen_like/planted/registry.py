"""Bugs of the registry: its rules, its snapshots, and the changes that it sends to agents."""

# ruff: noqa: SLF001 - patches private attributes

from itertools import count
from typing import Any

from jepsen_like.planted.bug import replace
from jepsen_like.planted.consensus import small_snapshots
from raftreg.core.access.principals import Principal, Principals
from raftreg.core.changes import Changes, Topic
from raftreg.core.commands import KVOp, KVVerb
from raftreg.core.kv import writes as kv
from raftreg.core.snapshots import encoding as snapshot
from raftreg.core.snapshots.tables import Table
from raftreg.core.state import State
from raftreg.core.view.delta import CatalogDelta
from raftreg.core.view.packed_catalog import PackedCatalog
from raftreg.errors import RaftregError
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.server.view import ViewFeed

#: One change in this many is affected.
_EVERY = 7


def blind_cas() -> None:
    """Let check-and-set write without comparing the index."""
    kv._WRITES[KVVerb.CAS] = kv._set


def torn_txn() -> None:
    """Keep the first writes of a transaction that fails."""
    replace(Changes, "roll_back", lambda _: None)


def shared_lock() -> None:
    """Give a lock to every session that asks for it, even while another one holds it."""

    def lock(state: State, op: KVOp, changes: Changes) -> kv.WriteResult:
        refused = kv._check_session(state, op)
        if refused is not None:
            return refused
        old = state.kv.rows.get(op.key)
        locks = 1 if old is None else old.lock_index + 1
        return kv.store(state, op, changes, old, op.session, locks)

    kv._WRITES[KVVerb.LOCK] = lock


def standing_token() -> None:
    """Keep the fencing token when a lock gets a new holder."""
    real = kv._lock

    def lock(state: State, op: KVOp, changes: Changes) -> kv.WriteResult:
        old = state.kv.rows.get(op.key)
        outcome = real(state, op, changes)
        if outcome is True and old is not None:
            row = state.kv.rows[op.key]
            kv.store(state, op, changes, row, op.session, old.lock_index)
        return outcome

    kv._WRITES[KVVerb.LOCK] = lock


def no_lock_delay() -> None:
    """Free a lock at once when its holder is invalidated, whatever its lock delay."""
    replace(kv, "is_lock_delayed", lambda *_: False)


def snapshot_without_keys() -> None:
    """Omit the table of keys from snapshots."""
    small_snapshots()
    real = snapshot._encode_tables

    def encode(tables: list[tuple[Table, list[Any]]]) -> Any:
        return real([(table, [] if table is Table.KV else rows) for table, rows in tables])

    replace(snapshot, "_encode_tables", encode)


def dropped_event() -> None:
    """Omit one change in seven from the stream that agents follow."""
    numbers, real = count(1), ViewFeed._changed

    def changed(
        self: ViewFeed, topics: tuple[Topic, ...], deltas: tuple[CatalogDelta, ...], index: int
    ) -> None:
        if not deltas or next(numbers) % _EVERY:
            real(self, topics, deltas, index)

    replace(ViewFeed, "_changed", changed)


def doubled_event() -> None:
    """Send one change in seven twice in the stream that agents follow."""
    numbers, real = count(1), ViewFeed._changed

    def changed(
        self: ViewFeed, topics: tuple[Topic, ...], deltas: tuple[CatalogDelta, ...], index: int
    ) -> None:
        real(self, topics, deltas, index)
        if deltas and not next(numbers) % _EVERY:
            real(self, topics, deltas, index)

    replace(ViewFeed, "_changed", changed)


def lasting_ghosts() -> None:
    """Omit deletions from the stream that agents follow."""
    real = ViewFeed._changed

    def changed(
        self: ViewFeed, topics: tuple[Topic, ...], deltas: tuple[CatalogDelta, ...], index: int
    ) -> None:
        real(self, topics, tuple(delta for delta in deltas if delta.row is not None), index)

    replace(ViewFeed, "_changed", changed)


def forgetful_agent() -> None:
    """Let an agent empty its view when it loses its servers."""
    real = CatalogView._follow

    async def follow(self: CatalogView) -> None:
        try:
            await real(self)
        except RaftregError:
            self.catalog, self._epoch = PackedCatalog(), ""
            raise

    replace(CatalogView, "_follow", follow)


def lasting_tokens() -> None:
    """Let a server accept every token that it has accepted once."""
    real, seen = Principals.with_hash, dict[bytes, Principal]()

    def with_hash(self: Principals, secret_hash: bytes, now_ms: int) -> Principal | None:
        found = real(self, secret_hash, now_ms) or seen.get(secret_hash)
        if found is not None:
            seen[secret_hash] = found
        return found

    replace(Principals, "with_hash", with_hash)
