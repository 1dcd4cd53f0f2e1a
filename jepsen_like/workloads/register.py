"""Linearizable registers: independent keys with reads, writes and compare-and-set.

* f `read`: the invocation has the consistency level ("default", "consistent" or "stale"), the
  completion the value, null for an absent key. The checker asks less of stale reads.
* f `write`: a number that no other write of the key has.
* f `cas`: [expected, new], by `?cas=` or by a transaction, at the ModifyIndex of a read that
  returned the expected value. No value is written twice, so another index means another value.

Keys retire after a number of operations, and new keys take their place: the cost of the search for
a linearization grows with the operations per key, not with the length of the run.
"""

from collections.abc import Iterable

from jepsen_like.checkers.register import MISMATCH, check_register
from jepsen_like.checkers.verdict import Checker
from jepsen_like.history import Type
from jepsen_like.workloads import keys
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.steps import Ended, Stepwise

PREFIX = "jepsen/register/"
#: Weights of the operations.
_SHARES = {"read": 45, "write": 30, "cas": 25}
_LEVELS = ("default", "consistent", "default", "consistent", "stale")


class Register(Stepwise):
    """Linearizable registers: reads, writes and compare-and-set of independent keys.

    Args:
        keys_max: Keys in use at a time.
        ops_per_key: Operations after which a key retires.
    """

    name = "register"

    def __init__(self, *, keys_max: int = 5, ops_per_key: int = 200) -> None:
        self._ops_per_key = ops_per_key
        self._active = [f"k{number}" for number in range(keys_max)]
        self._named = keys_max
        self._uses = dict.fromkeys(self._active, 0)
        self._values = 0
        self._seen: dict[str, int] = {}  # latest known value, by key

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""
        rng = context.rng
        key = self._key(rng.randrange(len(self._active)))
        f = rng.choices(tuple(_SHARES), tuple(_SHARES.values()))[0]
        if f == "read":
            return Invocation("read", key, rng.choice(_LEVELS))
        self._values += 1
        if f == "cas" and key in self._seen:
            return Invocation("cas", key, [self._seen[key], self._values])
        return Invocation("write", key, self._values)

    def _key(self, slot: int) -> str:
        """Return the present key of a slot. After enough operations a new key replaces it."""
        key = self._active[slot]
        if self._uses[key] >= self._ops_per_key:
            del self._uses[key]
            self._seen.pop(key, None)
            key = self._active[slot] = f"k{self._named}"
            self._named += 1
            self._uses[key] = 0
        self._uses[key] += 1
        return key

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        assert invocation.key is not None
        match invocation.f:
            case "read":
                return await self._read(context, node, invocation.key, invocation.value)
            case "write":
                value = invocation.value
                index = await keys.put(context.client, node, PREFIX + invocation.key, b"%d" % value)
                self._saw(invocation.key, value)
                return Completion(Type.OK, value, node, index)
            case _:
                return await self._cas(context, node, invocation.key, *invocation.value)

    async def _read(self, context: Context, node: str, key: str, level: str) -> Completion:
        row, index = await keys.get(context.client, node, PREFIX + key, params=keys.LEVELS[level])
        value = None if row is None else _shown(row)
        if isinstance(value, int):
            self._saw(key, value)
        return Completion(Type.OK, value, node, index)

    async def _cas(
        self, context: Context, node: str, key: str, expected: int, new: int
    ) -> Completion:
        """Compare and set: read the key, then write it if its index is unchanged."""
        row, _ = await keys.get(context.client, node, PREFIX + key)
        value = None if row is None else _shown(row)
        if isinstance(value, int):
            self._saw(key, value)
        if row is None or value != expected:
            raise Ended(Type.FAIL, MISMATCH)
        try:
            written = await self._cas_at(context, node, PREFIX + key, b"%d" % new, row.modify_index)
        except keys.RolledBack as ended:  # another index means another value
            raise Ended(Type.FAIL, MISMATCH, ended.raft_index) from ended
        self._saw(key, new)
        return Completion(Type.OK, [expected, new], node, written)

    async def _cas_at(
        self, context: Context, node: str, path: str, value: bytes, index: int
    ) -> int | None:
        if context.rng.randrange(2):
            return await keys.put(context.client, node, path, value, params={"cas": str(index)})
        operation = keys.op("cas", path, value=value, index=index)
        return (await keys.transact(context.client, node, [operation])).index

    def _saw(self, key: str, value: int) -> None:
        if key in self._uses:
            self._seen[key] = value

    def final(self, context: Context) -> Iterable[Invocation]:
        """Read every key in use."""
        del context
        return [Invocation("read", key, "default") for key in self._uses]

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.register`."""
        return check_register


def _shown(row: keys.Row) -> int | str:
    """Return the value as a number; text that is no number was never written, and the checker
    reports it.
    """
    return int(row.data) if row.data.isdigit() else repr(row.data)
