"""Calls between services, through sidecars and `MeshClient`, while the mesh's configuration
changes.

The operations are described in `jepsen_like.checkers.mesh`, the services in
`jepsen_like.mesh.layout`. Most operations are calls, with bodies of all sizes. From time to time an
intention, a split or the registration of an instance changes, one at a time and rarely enough for
the mesh to settle. At the end, after healing, each of them is changed twice and tested with calls;
then the instances return the list of calls that they executed.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Any, Final

import msgspec

from jepsen_like.checkers.mesh import RECOVERY_S, SETTLE_S, check_mesh
from jepsen_like.checkers.verdict import Checker
from jepsen_like.history import Type
from jepsen_like.mesh import entries, layout
from jepsen_like.workloads import mesh_calls as calls
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.catalog_calls import tell_agent
from jepsen_like.workloads.mesh_calls import Call
from jepsen_like.workloads.steps import Ended, Stepwise, read, shown

SETTLED_MARGIN_S: Final = 1.0
_PAUSE_S: Final = 0.1
_SPLITS: Final = ({"v1": 100, "v2": 0}, {"v1": 0, "v2": 100}, {"v1": 50, "v2": 50})
_RULES: Final = f"""\
service "{layout.API}" {{
  policy = "write"
  intentions = "write"
}}
service "{layout.API}-sidecar-proxy" {{ policy = "write" }}
service "{layout.EDITION}" {{ policy = "write" }}
mesh = "write"
"""


class Mesh(Stepwise):
    """Services call each other through sidecars and `MeshClient` while the configuration changes.

    Args:
        change_s: Seconds between two changes.
        tries: Calls of each kind after each of the final changes.
    """

    name = "mesh"
    agents = 3
    mesh = True
    rules = _RULES
    timeout_s = 15.0

    def __init__(self, *, change_s: float = 2 * SETTLE_S, tries: int = 20) -> None:
        self._change_s = change_s
        self._tries_each = tries
        self._due_s: float | None = None
        self._made = 0
        self._changes = 0
        self._definitions: dict[str, dict[str, Any]] = {}
        self._allowed = True
        #: The instance that is deregistered, or may be; "" for none.
        self._away = ""

    # -- setup -----------------------------------------------------------------------------------

    async def setup(self, context: Context) -> None:
        """Write configuration entries, register instances, and wait until each caller has reached
        each instance.
        """
        for entry in entries.first():
            await _insist(partial(self._configure, context, entry))
        for agent in context.agents:
            name = layout.at(layout.API, agent)
            self._definitions[name] = await _insist(partial(calls.definition, context, name))
            await _insist(partial(self._register, context, name, there=True))
        for caller in layout.callers(context.agents):
            for service in layout.UPSTREAM_PORTS:
                await self._reach_all(context, caller, service)

    async def _reach_all(self, context: Context, caller: str, service: str) -> None:
        missing = set(self._definitions)
        while missing:
            call = Call(call=0, to=service)
            done = await _insist(partial(calls.make, context.client, caller, call))
            missing.discard(done.value.get("by"))

    async def _configure(self, context: Context, entry: dict[str, Any]) -> int | None:
        return await calls.configure(context.client, context.rng.choice(context.servers), entry)

    # -- generator -------------------------------------------------------------------------------

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""
        now_s = asyncio.get_running_loop().time()
        if self._due_s is None:
            self._due_s = now_s + self._change_s / 4
        if now_s >= self._due_s:
            self._due_s = now_s + self._change_s
            return self._change(context)
        return self._call(context)

    def _call(self, context: Context) -> Invocation:
        self._made += 1
        caller = context.rng.choice(layout.callers(context.agents))
        return _calling(caller, Call.drawn(self._made, context.rng))

    def _change(self, context: Context) -> Invocation:
        """Return the next change of the mesh.

        That is an intention, a split, or an instance that leaves or joins.
        """
        self._changes += 1
        match self._changes % 3:
            case 1:
                return self._intend(not self._allowed)
            case 2:
                return Invocation("split", value=context.rng.choice(_SPLITS))
            case _:
                return self._member(self._away or context.rng.choice(sorted(self._definitions)))

    def _intend(self, allow: bool) -> Invocation:
        self._allowed = allow
        return Invocation("intend", value={"caller": layout.GUEST, "allow": allow})

    def _member(self, instance: str) -> Invocation:
        """Deregister an instance, or register it again; either is repeated until it succeeds."""
        there = instance == self._away
        self._away = instance
        return Invocation("member", instance, {"there": there}, layout.host_of(instance))

    # -- final operations ------------------------------------------------------------------------

    def final(self, context: Context) -> Iterator[Invocation]:
        """Test each change in both directions, then read the instances' journals."""
        first = layout.at(layout.API, context.agents[0])
        if self._away:
            yield self._member(self._away)
        yield self._intend(True)
        yield _settle(RECOVERY_S)
        yield from self._tries(context)
        for allow, weights in ((False, _SPLITS[1]), (True, _SPLITS[0])):
            yield self._intend(allow)
            yield Invocation("split", value=weights)
            yield self._member(first)
            yield _settle()
            yield from self._tries(context)
        for name in sorted(self._definitions):
            yield Invocation("executed", node=name)

    def _tries(self, context: Context) -> Iterator[Invocation]:
        for number in range(self._tries_each):
            for caller in layout.callers(context.agents):
                for service in layout.UPSTREAM_PORTS:
                    self._made += 1
                    method = ("GET", "POST")[number % 2]
                    yield _calling(caller, Call(call=self._made, to=service, method=method))

    # -- client ----------------------------------------------------------------------------------

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        value = invocation.value
        match invocation.f:
            case "call":
                return await calls.make(context.client, node, Call(**value))
            case "intend":
                entry = entries.intention(value["caller"], allow=value["allow"])
                return Completion(Type.OK, value, node, await self._configure(context, entry))
            case "split":
                entry = entries.splitter(value)
                return Completion(Type.OK, value, node, await self._configure(context, entry))
            case "member":
                assert invocation.key is not None
                await self._register(context, invocation.key, there=value["there"])
                self._away = "" if value["there"] else self._away
            case "executed":
                rows = shown(await read(context.client, node, "/journal"), list[tuple[int, str]])
                return Completion(Type.OK, rows, node)
            case _:
                await asyncio.sleep(value)
        return Completion(Type.OK, value, node)

    async def _register(self, context: Context, instance: str, *, there: bool) -> None:
        agent = layout.host_of(instance)
        if there:
            await tell_agent(context.client, agent, "service/register", self._definitions[instance])
        else:
            await tell_agent(context.client, agent, f"service/deregister/{layout.API}")

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.mesh`."""
        return check_mesh


def _calling(caller: str, call: Call) -> Invocation:
    return Invocation("call", value=msgspec.to_builtins(call), node=caller, once=True)


def _settle(seconds: float = SETTLE_S) -> Invocation:
    return Invocation("settle", value=seconds + SETTLED_MARGIN_S)


async def _insist[T](attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeat an attempt until it succeeds."""
    while True:
        try:
            return await attempt()
        except Ended:
            await asyncio.sleep(_PAUSE_S)
