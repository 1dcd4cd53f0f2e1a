"""Unique ids: drawn from a counter by check-and-set, alone or in a transaction."""

from jepsen_like.checkers.unique import check_unique
from jepsen_like.checkers.verdict import Checker
from jepsen_like.history import Type
from jepsen_like.workloads import keys
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.steps import Stepwise

COUNTER = "jepsen/unique/counter"


class Unique(Stepwise):
    """Clients draw ids from a counter; no id may be drawn twice."""

    name = "unique"

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""
        del context
        return Invocation("generate")

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        del invocation
        whole = bool(context.rng.randrange(2))

        async def draw() -> Completion:
            row, _ = await keys.get(context.client, node, COUNTER)
            drawn = 1 if row is None else row.parsed(int) + 1
            at = 0 if row is None else row.modify_index
            value = b"%d" % drawn
            if whole:
                operation = keys.op("cas", COUNTER, value=value, index=at)
                index = (await keys.transact(context.client, node, [operation])).index
            else:
                params = {"cas": str(at)}
                index = await keys.put(context.client, node, COUNTER, value, params=params)
            return Completion(Type.OK, drawn, node, index)

        return await keys.insist(context.rng, draw)

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.unique`."""
        return check_unique
