"""Faults of addresses: servers are replaced by new machines, move, or swap their addresses.

The servers keep their new addresses after the healing, and the clients follow them. So an agent
that has lost its servers stays lost, and the run's check of the recovery finds it.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, ClassVar, Final

from jepsen_like.environment import names
from jepsen_like.environment.api import Environment, Host, Need
from jepsen_like.environment.network import address_of
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import VIOLATION, Evidence, Fault

_POOL: Final = range(51, 100)  #: last bytes of the addresses that no host has at first
_SERVERS_MIN: Final = 3
#: Agents get a changed list of servers with the next heartbeat, which is sent every second.
_LIST_SPREADS_S: Final = 2.0
_SKIPPED: Final = {"skipped": f"it needs {_SERVERS_MIN} servers or more, all of them healthy"}


class AddressFault(Fault):
    """Servers get other addresses. The proof is that the cluster lists them at those."""

    needs: ClassVar[frozenset[Need]] = frozenset({Need.NETWORK})
    calm_s: ClassVar[tuple[float, float]] = (1.0, 2.0)
    agents: ClassVar[int] = 2

    def __init__(self) -> None:
        #: The entries of the affected servers in the list of members before the fault, by name.
        self._before: dict[str, dict[str, Any]] = {}

    async def begin(self, environment: Environment, hosts: Sequence[Host]) -> bool:
        """Note the members that will change; return False if the cluster is not fit for that."""
        servers = environment.servers
        if len(servers) < _SERVERS_MIN or not await operators.whole(environment, servers):
            return False
        known = await operators.members(environment)
        self._before = {host.name: known[host.name] for host in hosts}
        return True

    async def prove(self, environment: Environment, *fields: str) -> Evidence:
        """Start all servers; return the proof that these fields of each affected member differ."""
        before, self._before = self._before, {}
        await operators.revive(environment)
        if not before:
            return Evidence(acted=False)

        async def listed() -> bool:
            known = await operators.members(environment)
            for name, old in before.items():
                changed[name] = {key: [old[key], known.get(name, old)[key]] for key in fields}
            return all(old != new for each in changed.values() for old, new in each.values())

        changed: dict[str, dict[str, list[str]]] = {}
        if not await operators.whole(environment, environment.servers):
            return _violated("the servers did not form a healthy cluster at their new addresses")
        return Evidence(acted=await operators.until(listed), facts={"changed": changed})


class ReplaceServers(AddressFault):
    """All servers are replaced, one by one, by invited ones at new addresses; an agent restarts.

    Only the name of all servers follows. An agent that was given a single server has to learn the
    new ones, and to remember them across its restart.
    """

    name = "replace-servers"
    hold_s = (0.5, 2.0)

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Replace each server when the one before votes.

        An operator may first remove it, and revoke its tokens.
        """
        if not await self.begin(environment, environment.servers):
            return _SKIPPED
        addresses = _unused(environment, rng)
        for number, (name, address) in enumerate(addresses.items()):
            if number == 1:  # all others may be replaced between two heartbeats
                await asyncio.sleep(_LIST_SPREADS_S)
            host = environment.host(name)
            is_removed = rng.random() < 0.5 and await operators.remove(environment, host)
            await host.stop()
            await operators.empty(host)
            if is_removed and (leader := await environment.leader()):
                await environment.ask(leader, f"/v1/acl/hosts/{name}", "DELETE")
            await environment.move({name: address})
            environment.publish(environment.servers, own_names=False)
            await environment.set_up_anew(host)
            await host.start()
            listed = await operators.until(partial(_listed_at, environment, {name: address}))
            if not (listed and await operators.whole(environment, [host])):
                break
        agent = environment.agents[0]
        await agent.stop()
        await agent.start()
        await operators.until(partial(_responds, environment, agent))
        return {"moved": addresses, "restarted": agent.name}

    async def heal(self, environment: Environment) -> Evidence:
        """Start what does not run. Proof: every server has another id and another address."""
        await environment.agents[0].start()
        return await self.prove(environment, "ID", "Address")


class MoveServers(AddressFault):
    """All servers restart at once at other addresses, new or each other's. DNS follows later."""

    name = "move-servers"

    def __init__(self) -> None:
        super().__init__()
        self._rotate = False

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Move the servers: to new addresses, and every other time each to that of the next."""
        servers = environment.servers
        if not await self.begin(environment, servers):
            return _SKIPPED
        addresses = _unused(environment, rng)
        if self._rotate:
            addresses = {servers[at - 1].name: host.address for at, host in enumerate(servers)}
        self._rotate = not self._rotate
        await _restart(environment, servers, addresses)
        return {"moved": addresses}

    async def heal(self, environment: Environment) -> Evidence:
        """Bring DNS up to date. Proof: every server has another address."""
        if self._before:
            environment.publish(environment.servers)
        return await self.prove(environment, "Address")


class SwapServers(AddressFault):
    """Two servers that advertise names swap their addresses, and DNS follows later.

    Meanwhile the name of each leads the other one to itself, and the name of all servers omits
    both. Afterwards so many other servers are killed that a majority needs both, and it must have
    a leader.
    """

    name = "swap-servers"

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Let two servers advertise their names; then swap their addresses."""
        pair = rng.sample(environment.servers, min(2, len(environment.servers)))
        if not await self.begin(environment, pair):
            return _SKIPPED
        environment.publish([host for host in environment.servers if host not in pair])
        await _restart(environment, pair, {}, named=True)
        own = {host.name: names.of(host.name) for host in pair}
        named = await operators.until(partial(_listed_at, environment, own))
        addresses = {pair[0].name: pair[1].address, pair[1].name: pair[0].address}
        await _restart(environment, pair, addresses, named=True)
        return {"moved": addresses, "listed_by_name": named}

    async def heal(self, environment: Environment) -> Evidence:
        """Bring DNS up to date, and see whether the two find each other. Then they advertise
        addresses again. Proof: both have another address.
        """
        pair = [environment.host(name) for name in self._before]
        if not pair:
            return await self.prove(environment)
        others = [host for host in environment.servers if host not in pair]
        environment.publish(others)
        for host in others[: operators.spared(environment)]:
            await host.kill()
        together = await operators.whole(environment, pair)
        environment.publish(environment.servers)
        await _restart(environment, pair, {})
        evidence = await self.prove(environment, "Address")
        which = " and ".join(host.name for host in pair)
        return evidence if together else _violated(f"{which} had no common leader after their swap")


def _unused(environment: Environment, rng: Random) -> dict[str, str]:
    """Return a new address for each server, by name, in a random order."""
    servers = rng.sample(environment.servers, len(environment.servers))
    free = sorted({address_of(number) for number in _POOL} - {host.address for host in servers})
    return dict(zip((host.name for host in servers), rng.sample(free, len(servers)), strict=True))


async def _restart(
    environment: Environment,
    hosts: Sequence[Host],
    addresses: dict[str, str],
    *,
    named: bool = False,
) -> None:
    """Stop servers, move some of them, and start them; wait until they respond.

    With `named` they advertise their names instead of their addresses.
    """
    await asyncio.gather(*(host.stop() for host in hosts))
    await environment.move(addresses)
    for host in hosts:
        await host.start(("--advertise", names.of(host.name)) if named else ())
    for host in hosts:
        await operators.until(partial(_responds, environment, host))


async def _responds(environment: Environment, host: Host) -> bool:
    return await environment.ask(host, "/v1/agent/self") is not None


async def _listed_at(environment: Environment, places: dict[str, str]) -> bool:
    """Return whether the members, by name, have these addresses or host names."""
    known = await operators.members(environment)
    return all(
        known.get(name, {}).get("Address", "").startswith(f"{place}:")
        for name, place in places.items()
    )


def _violated(what: str) -> Evidence:
    return Evidence(acted=True, facts={VIOLATION: f"{what}, for {operators.TIMEOUT_S:g} s"})


FAULTS: tuple[type[Fault], ...] = (ReplaceServers, MoveServers, SwapServers)
