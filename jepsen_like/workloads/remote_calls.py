"""Mesh calls of the workload `datacenters`: west has the callers, and east the only instance.

The calls of `shop` and `guest` fail over to east. An intention there denies `guest`.
"""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial

import msgspec

from jepsen_like.environment.api import EAST, EAST_AGENT
from jepsen_like.mesh import entries, layout
from jepsen_like.workloads import mesh_calls
from jepsen_like.workloads.base import Context, Invocation
from jepsen_like.workloads.catalog_calls import tell_agent
from jepsen_like.workloads.mesh_calls import Call


def setup_steps(context: Context) -> Iterator[Callable[[], Awaitable[object]]]:
    """Yield the steps that prepare both joined datacenters. Each is repeated until it succeeds."""
    client, failover = context.client, {"*": {"Datacenters": ["east"]}}
    resolver = {"Kind": "service-resolver", "Name": layout.API, "Failover": failover}
    denial = entries.intention(layout.GUEST, allow=False)
    for node, entry in ((EAST[0], denial), (context.servers[0], resolver)):
        yield partial(mesh_calls.configure, client, node, entries.defaults())
        yield partial(mesh_calls.configure, client, node, entry)
    yield partial(_register, context)
    for caller in layout.callers(context.agents):
        yield partial(mesh_calls.make, client, caller, Call(call=0, to=layout.API))


def drawn(context: Context, number: int, caller: str) -> Invocation:
    """Return a call with random arguments. Its key says whether east allows the caller."""
    call = msgspec.structs.replace(Call.drawn(number, context.rng), to=layout.API, hasty=False)
    key = "denied" if caller.startswith(f"{layout.GUEST}@") else "allowed"
    return Invocation("call", key, msgspec.to_builtins(call), caller)


async def _register(context: Context) -> None:
    definition = await mesh_calls.definition(context, layout.at(layout.API, EAST_AGENT))
    await tell_agent(context.client, EAST_AGENT, "service/register", definition)
