"""Faults of the datacenter east, and of the link to it (`jepsen_like.checkers.datacenters`)."""

import asyncio
from itertools import product
from random import Random
from typing import Any, Final

from jepsen_like.checkers.datacenters import SILENT_S
from jepsen_like.environment.api import EAST, Environment, Host, Need, Rule
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import Evidence, Fault
from jepsen_like.nemeses.network import CUT, Cut, NetworkFault, Rules, between


class OfEast(Fault):
    """A fault that lasts until west has long taken east for down."""

    east = True
    hold_s = (20.0, 25.0)
    calm_s = (2.0, 4.0)


class WanSlow(OfEast, NetworkFault):
    """The link between the datacenters has 1 Mbit/s, and round trips of 0.15 to 0.6 s."""

    name = "wan-slow"
    counter = "delayed"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the delay."""
        rule = Rule(delay_s=round(rng.uniform(0.075, 0.3), 3), rate_bytes_per_s=125_000)
        return between(_west(environment), EAST, rule), {"delay_s": rule.delay_s}


class WanCut(OfEast, Cut):
    """The link between the datacenters is cut."""

    name = "wan-cut"
    _began_s = 0.0

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Cut both directions."""
        del rng
        self._began_s = _now()
        return between(_west(environment), EAST), {}

    async def heal(self, environment: Environment) -> Evidence:
        """End the cut, and report its length."""
        facts = {SILENT_S: _now() - self._began_s}
        evidence = await super().heal(environment)
        return Evidence(evidence.acted, evidence.facts | facts)


class WanOneWay(WanCut):
    """The link between the datacenters loses all packets of one direction."""

    name = "wan-one-way"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the direction."""
        self._began_s = _now()
        sources, targets = rng.sample((_west(environment), EAST), 2)
        return dict.fromkeys(product(sources, targets), CUT), {"to_east": targets == EAST}


class EastKill(Fault):
    """The leader of east is killed, alone or with other servers."""

    name = "east-kill"
    east = True

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Kill the servers."""
        hosts = (await _leader_first(_east(environment)))[: rng.choice((1, 1, 2, 3))]
        await asyncio.gather(*(host.kill() for host in hosts))
        return {"killed": [host.name for host in hosts]}

    async def heal(self, environment: Environment) -> Evidence:
        """Start them, and wait until they vote."""
        east = _east(environment)
        started = await operators.revive(east)
        return Evidence(bool(started) and await operators.whole(east, east.servers))


class EastLost(OfEast):
    """East loses all servers. The data of its leader is recovered, at new addresses."""

    name = "east-lost"
    needs = frozenset({Need.NETWORK})

    def __init__(self) -> None:
        self._lost: list[Host] = []
        self._began_s = 0.0

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Kill all servers; the leader last, so that it has each acknowledged write."""
        del rng
        self._began_s, self._lost = _now(), await _leader_first(_east(environment))
        await asyncio.gather(*(host.kill() for host in reversed(self._lost)))
        return {"survivor": self._lost[0].name}

    async def heal(self, environment: Environment) -> Evidence:
        """Run `raftreg operator recover`, add servers, resume the join, and tell the agent."""
        east, lost, self._lost = _east(environment), self._lost, []
        if not lost:
            return Evidence(acted=False)
        await east.move({host.name: _other_address(host) for host in lost})
        await east.recover(lost[0])
        facts = {SILENT_S: _now() - self._began_s}
        for host in lost[1:]:
            await host.wipe()
        for host in lost:
            await host.start([f"--join={lost[0].address}"])
        is_whole = await operators.whole(east, lost, 2 * operators.TIMEOUT_S)
        resumed = await east.ask(lost[0], "/v1/datacenters/resume", "PUT")
        for agent in east.agents:  # east has no names, so its `join` has only former addresses
            await east.ask(agent, f"/v1/agent/join/{lost[0].address}", "PUT")
        return Evidence(is_whole and "Datacenters" in (resumed or {}), facts)


FAULTS: Final[tuple[type[Fault], ...]] = (WanSlow, WanCut, WanOneWay, EastKill, EastLost)


def _now() -> float:
    return asyncio.get_running_loop().time()


def _west(environment: Environment) -> tuple[str, ...]:
    return tuple(host.name for host in environment.servers)


def _east(environment: Environment) -> Environment:
    assert environment.east is not None
    return environment.east


async def _leader_first(east: Environment) -> list[Host]:
    leader = await east.leader(operators.TIMEOUT_S)
    return sorted(east.servers, key=lambda host: host is not leader)


def _other_address(host: Host) -> str:
    """Alternate between two addresses that no other host has."""
    network, _, number = host.address.rpartition(".")
    return f"{network}.{int(number) ^ 4}"
