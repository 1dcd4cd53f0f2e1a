"""The lock delay of a semaphore's permits.

A semaphore is a convention of clients (`raftreg.client.semaphore`): each contender locks
PREFIX/SESSION, and adds itself to the holders in PREFIX/.lock by check-and-set. Clients take the
permit of an ended session at once, although its holder may not know of the end yet.

So a lost permit leaves the key PREFIX/.lock-delay/SESSION, whose TTL is the session's lock delay.
While that key exists, the permit counts as taken. Its expiry wakes the waiting clients.
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from raftreg.core.changes import Changes
from raftreg.core.commands import KVOp, KVVerb
from raftreg.core.state import State
from raftreg.decoding import JsonDecoder
from raftreg.model import SEMAPHORE_FLAGS, KVEntry

_HOLDERS: Final = "/.lock"
_DELAYS: Final = "/.lock-delay/"


class _Permits(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """Value of PREFIX/.lock. Skipping unknown fields would depend on the recursion limit."""

    limit: int = 0
    holders: dict[str, bool] = {}


_decoder = JsonDecoder[_Permits](_Permits)


def delay_key(state: State, key: str) -> str | None:
    """Return the key that would delay a contender's permit; None if `key` stands for no permit."""
    entry = state.kv.rows.get(key)
    if entry is None or entry.flags != SEMAPHORE_FLAGS or state.former.no_permit_delays:
        return None
    prefix, _, session = key.rpartition("/")
    holders = state.kv.rows.get(prefix + _HOLDERS)
    # A search, since one command may end thousands of sessions, and decoding is slower.
    if session != entry.session or holders is None or f'"{session}"'.encode() not in holders.value:
        return None
    return prefix + _DELAYS + session


def start_delay(state: State, key: str, delay_ms: int, changes: Changes) -> None:
    """Write a key from `delay_key`. Does nothing unless the delay is positive."""
    if delay_ms > 0:
        entry = KVEntry(
            key=key,
            value=b"",
            flags=SEMAPHORE_FLAGS,
            create_index=state.index,
            modify_index=state.index,
            ttl_ms=delay_ms,
        )
        state.kv.put(entry, changes, state.time_ms + delay_ms)


def running_delays(state: State) -> Iterator[tuple[str, int]]:
    """Yield the key of each delay, and its remaining milliseconds."""
    for key, until_ms in state.kv.deadlines.items():
        if _DELAYS in key and state.kv.rows[key].flags == SEMAPHORE_FLAGS:
            yield key, until_ms - state.time_ms


def takes_delayed(state: State, op: KVOp) -> bool:
    """Return whether an operation adds a holder for whom only a delayed permit is left."""
    if op.flags != SEMAPHORE_FLAGS or op.verb is not KVVerb.CAS or not op.key.endswith(_HOLDERS):
        return False
    prefix = op.key.removesuffix(_HOLDERS) + _DELAYS
    delays = state.kv.under(prefix)
    if not delays or state.former.ignores_permit_delays:
        return False
    old, new = state.kv.rows.get(op.key), _decode(op.value)
    if new.holders.keys() <= _decode(old.value if old else b"").holders.keys():
        return False
    living = sum(prefix + session not in state.kv.rows for session in new.holders)
    return living + len(delays) > new.limit


def _decode(value: bytes) -> _Permits:
    """Read the value of PREFIX/.lock. Any other value has no holders."""
    try:
        return _decoder.decode(value)
    except msgspec.DecodeError:
        return _Permits()
