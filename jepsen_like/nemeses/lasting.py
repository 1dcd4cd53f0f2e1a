"""Faults that outlast a lock delay: a part is slow, cut off or empty, and a quorum can work.

Each names its `victims`. All other hosts must make progress meanwhile
(`jepsen_like.checkers.progress`).
"""

from random import Random
from typing import Any, Final

from jepsen_like.checkers.progress import VICTIMS
from jepsen_like.environment.api import DiskControl, Environment, Host, Need, Rule
from jepsen_like.mesh.instance import Manner
from jepsen_like.mesh.layout import API
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import Evidence, Fault
from jepsen_like.nemeses.mesh import MisbehavingInstance
from jepsen_like.nemeses.network import Cut, NetworkFault, Rules, between
from jepsen_like.nemeses.services import KillAgent

#: Shortest load that has room for one whole lasting fault.
LOAD_S_MIN: Final = 60.0
_HUNG_S: Final = 3600.0


class Lasting(Fault):
    """A fault during which progress is checked. It needs three servers."""

    agents = 3
    hold_s = (35.0, 40.0)
    calm_s = (6.0, 8.0)


class _LateSyncs(Lasting):
    """The syncs of some disks return late."""

    needs = frozenset({Need.DISK})

    def __init__(self) -> None:
        self._before: dict[DiskControl, int] = {}

    async def _delay(self, hosts: list[Host], delay_s: float) -> None:
        for host in hosts:
            assert host.disk is not None
            self._before[host.disk] = await _delayed_calls(host.disk)
            await host.disk.set_faults(sync_delay_s=delay_s)

    async def heal(self, environment: Environment) -> Evidence:
        """Let the syncs return; each disk must have delayed one."""
        del environment
        before, self._before = self._before, {}
        for disk in before:
            await disk.set_faults()
        delayed = [await _delayed_calls(disk) - count for disk, count in before.items()]
        return Evidence(acted=min(delayed, default=0) > 0, facts={"delayed_calls": delayed})


class HungDisk(_LateSyncs):
    """The syncs of one server don't return."""

    name = "hung-disk"

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Choose the server."""
        host = rng.choice(environment.servers)
        await self._delay([host], _HUNG_S)
        return {VICTIMS: [host.name]}


class SlowSyncs(_LateSyncs):
    """Each sync of every server takes 0.7 to 2 s."""

    name = "slow-syncs"

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Choose the delay."""
        delay_s = round(rng.uniform(0.7, 2.0), 2)
        await self._delay(environment.servers, delay_s)
        return {VICTIMS: [], "delay_s": delay_s}


class SlowLine(Lasting, NetworkFault):
    """A server reaches its peers at 10 Mbit/s, with round trips of 0.6 s."""

    name = "slow-line"
    counter = "delayed"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the server."""
        one, *peers = _shuffled(environment.servers, rng)
        rule = Rule(delay_s=0.3, rate_bytes_per_s=1_250_000)
        return between([one], peers, rule), {VICTIMS: [], "server": one}


class CutServer(Lasting, Cut):
    """A server is cut off from its peers, but not from agents and clients."""

    name = "cut-server"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the server."""
        one, *peers = _shuffled(environment.servers, rng)
        return between([one], peers), {VICTIMS: [one]}


class CutPath(Lasting, Cut):
    """The path between the leader and one follower is cut."""

    name = "cut-path"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the follower; no rules without a leader."""
        leader = await environment.leader()
        if leader is None:
            return {}, {"leader": None}
        one = rng.choice([host.name for host in environment.servers if host is not leader])
        return between([leader.name], [one]), {VICTIMS: [], "path": [leader.name, one]}


class EmptyServer(CutServer):
    """A server starts without its data, and reaches agents and clients but no peer."""

    name = "empty-server"

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Cut a server off and empty it, if all others have the data."""
        if not await operators.whole(environment, environment.servers):
            return {"skipped": "not all servers are healthy"}
        done = await super().inject(environment, rng)
        host = environment.host(done[VICTIMS][0])
        await operators.empty(host)
        await host.start()
        return done

    async def heal(self, environment: Environment) -> Evidence:
        """End the cut, and wait until the server votes again."""
        evidence = await super().heal(environment)
        rejoined = evidence.acted and await operators.whole(environment, environment.servers)
        return Evidence(acted=rejoined, facts=evidence.facts)


class CutAgent(Lasting, Cut):
    """An agent is cut off from all servers, for longer than a lock delay."""

    name = "cut-agent"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the agent."""
        one = [rng.choice(environment.agents).name]
        servers = [host.name for host in environment.servers]
        return between(one, servers), {VICTIMS: one, "sides": [one, servers]}


class DeadAgent(Lasting, KillAgent):
    """An agent is killed, and stays down for longer than a lock delay."""

    name = "dead-agent"

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Kill an agent."""
        done = await super().inject(environment, rng)
        return {**done, VICTIMS: list(done["killed"])}


class BrokenService(Lasting, MisbehavingInstance):
    """All instances of a service respond with garbage, while their checks pass."""

    name = "broken-service"

    def manner(self, rng: Random) -> Manner:
        """Return `Manner.GARBAGE`."""
        del rng
        return Manner.GARBAGE

    def chosen(self, instances: list[Host], rng: Random) -> list[Host]:
        """Return all instances."""
        del rng
        return instances

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Break the instances."""
        return {**await super().inject(environment, rng), VICTIMS: [API]}


FAULTS: Final[tuple[type[Fault], ...]] = (
    *(HungDisk, SlowSyncs, SlowLine, CutServer),
    *(CutPath, EmptyServer, CutAgent, DeadAgent, BrokenService),
)


def _shuffled(hosts: list[Host], rng: Random) -> list[str]:
    return [host.name for host in rng.sample(hosts, len(hosts))]


async def _delayed_calls(disk: DiskControl) -> int:
    return (await disk.counts()).get("delayed_calls", 0)
