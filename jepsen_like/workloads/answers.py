"""Reads from agents, above all while no server can be reached.

The operations are described in `jepsen_like.checkers.answers`. At first permanent instances
("steady") are registered through servers, on a host without an agent. Then other instances come and
go, through servers and through agents; an id is never used twice. Agents are read in three ways:
`?stale`, `?cached`, and DNS, where the port identifies the instance of a record.
"""

import asyncio
from collections.abc import Iterator
from typing import Final

import msgspec

from jepsen_like.checkers.answers import SETTLE_S, check_answers
from jepsen_like.checkers.verdict import Checker
from jepsen_like.client import Response
from jepsen_like.history import Type
from jepsen_like.workloads import catalog_calls as calls
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.catalog import FINAL_PAUSE_S, SETTLED_MARGIN_S
from jepsen_like.workloads.catalog_calls import Placement
from jepsen_like.workloads.steps import Stepwise

SERVICE: Final = "jepsen-answers"
HOST: Final = "jepsen-answers"
ADDRESS: Final = "192.0.2.21"
PORT: Final = 10_000
PORTS: Final = 50_000
LOOK_SHARE: Final = 0.7
LIVE_MAX: Final = 8  #: temporary instances; together with the others they fit into one UDP response
_VIAS: Final = ("stale", "cached", "dns")
_MS_PER_S: Final = 1000.0


class Instance(msgspec.Struct):
    """An instance that is registered, or may be.

    Attributes:
        name: Its id.
        port: Its port.
        steady: It is never deregistered.
        agent: Agent that registers it; None: a server.
        busy: An operation on it is open.
    """

    name: str
    port: int
    steady: bool
    agent: str | None = None
    busy: bool = True

    @property
    def placement(self) -> Placement:
        """The instance as servers register it."""
        return Placement(HOST, ADDRESS, SERVICE, self.name, self.port)


class Answers(Stepwise):
    """Instances come and go, and agents are asked for them, also while no server can be reached.

    Args:
        steady: Number of permanent instances.
    """

    name = "answers"
    agents = 2

    def __init__(self, *, steady: int = 6) -> None:
        self._made = 0
        self._live: dict[str, Instance] = {}
        self._by_port: dict[int, str] = {}
        #: Names of steady instances whose registration is not acknowledged yet.
        self._wanted = [self._new(steady=True).name for _ in range(steady)]

    async def setup(self, context: Context) -> None:
        """Register the host of the instances that servers register."""
        await calls.add_host(context, HOST, ADDRESS)

    # -- generator -------------------------------------------------------------------------------

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""
        rng = context.rng
        if self._wanted:
            return _change("register", self._live[self._wanted.pop()])
        if rng.random() < LOOK_SHARE:
            return _look(rng.choice(context.agents), rng.choice(_VIAS))
        idle = [one for one in self._live.values() if not (one.steady or one.busy)]
        coming = sum(not one.steady for one in self._live.values())
        if idle and (coming >= LIVE_MAX or rng.randrange(2)):
            leaving = rng.choice(idle)
            leaving.busy = True
            return _change("deregister", leaving)
        if coming >= LIVE_MAX:
            return _look(rng.choice(context.agents), rng.choice(_VIAS))
        agent = rng.choice(context.agents) if rng.randrange(2) else None
        return _change("register", self._new(steady=False, agent=agent))

    def _new(self, *, steady: bool, agent: str | None = None) -> Instance:
        self._made += 1
        name, port = f"i{self._made}", PORT + self._made % PORTS
        self._by_port[port] = name
        self._live[name] = made = Instance(name, port, steady, agent)
        return made

    def final(self, context: Context) -> Iterator[Invocation]:
        """Read from each agent in each way, until the time limit for settling has passed."""
        loop = asyncio.get_running_loop()
        settled_s = loop.time() + SETTLE_S + SETTLED_MARGIN_S
        while True:
            last = loop.time() >= settled_s
            for agent in context.agents:
                for via in _VIAS:
                    yield _look(agent, via, final=True)
            if last:
                return

    # -- client ----------------------------------------------------------------------------------

    async def invoke(self, context: Context, invocation: Invocation) -> Completion:
        """Execute an operation once, and keep track of the registered instances."""
        done = False
        try:
            completion = await super().invoke(context, invocation)
            done = completion.type is Type.OK
            return completion
        finally:
            if invocation.key is not None:
                self._settle(self._live[invocation.key], invocation.f, done=done)

    def _settle(self, one: Instance, f: str, *, done: bool) -> None:
        """Note the outcome of a change; a deregistration and a steady registration are repeated
        until OK.
        """
        one.busy = False
        if f == "deregister" and done:
            del self._live[one.name]
        elif f == "register" and one.steady and not done:
            self._wanted.append(one.name)

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        if invocation.f == "look":
            return await self._looked(context, node, invocation)
        assert invocation.key is not None
        one = self._live[invocation.key]
        if one.agent is None:
            act = calls.register if invocation.f == "register" else calls.deregister
            index = await act(context.client, node, one.placement)
            return Completion(Type.OK, invocation.value, node, index)
        body = None
        path = f"service/deregister/{one.name}"
        if invocation.f == "register":
            path = "service/register"
            body = {"ID": one.name, "Name": SERVICE, "Port": one.port}
        await calls.tell_agent(context.client, node, path, body)
        return Completion(Type.OK, invocation.value, node)

    async def _looked(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Ask an agent for the instances, with the age of its answer. DNS does not tell the age."""
        if invocation.value["final"]:
            await asyncio.sleep(FINAL_PAUSE_S)
        via = invocation.value["via"]
        if via == "dns":
            ports = await calls.ports(context.client, node, SERVICE)
            shown = sorted([self._by_port.get(port, f"port {port}"), True] for port in ports)
            return Completion(Type.OK, {"instances": shown, "age_s": None}, node)
        entries, response = await calls.entries(context.client, node, SERVICE, params={via: ""})
        shown = sorted([entry.service.id, entry.passing(host_too=True)] for entry in entries)
        value = {"instances": shown, "age_s": _age_s(response)}
        return Completion(Type.OK, value, node, response.index)

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.answers`."""
        return check_answers


def _age_s(response: Response) -> float | None:
    """Return the age of the data in seconds, by `X-Consul-LastContact` or, less exact, `Age`; None
    without both.
    """
    contact, age = (response.headers.get(name, "") for name in ("x-consul-lastcontact", "age"))
    if contact.isdecimal():
        return int(contact) / _MS_PER_S
    return float(age) if age.isdecimal() else None


def _change(f: str, one: Instance) -> Invocation:
    via = "server" if one.agent is None else "agent"
    return Invocation(f, one.name, {"via": via, "steady": one.steady}, one.agent)


def _look(agent: str, via: str, *, final: bool = False) -> Invocation:
    return Invocation("look", value={"via": via, "final": final}, node=agent)
