"""Faults in sequence: a second failure before the cluster has recovered from the first.

`late-starter` tests the durability of terms and votes. Leadership changes once, so that the term is
not the first one. Then all servers are killed, and only a majority starts again; it elects a leader
and accepts writes. Then its leader is killed, and the remaining servers start. They lack those
writes and must not be elected, however high the last term in their logs is.
"""

import asyncio
import signal
from collections.abc import Sequence
from random import Random
from typing import Any, ClassVar, Final

from jepsen_like.environment.api import Environment, Host, Need, Rule
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import Evidence, Fault

_LEADER_S_MAX: Final = 12.0  #: time limit for each election
_CHOKED_S: Final = (1.0, 2.0)  #: time with slow links before the leader is killed
_CHOKED_DELAY_S: Final = 0.05
_NARROWER: Final = (1, 6, 36)  #: divisors of the bandwidth, for a load that does not fill the links
_WRITES_S: Final = (1.0, 2.0)  #: time for which the majority accepts writes alone


class LateStarter(Fault):
    """All servers are killed; a majority starts again and loses its leader; then the rest
    starts.
    """

    name = "late-starter"
    hold_s: ClassVar[tuple[float, float]] = (2.0, 3.0)
    calm_s: ClassVar[tuple[float, float]] = (1.0, 2.0)

    def __init__(self) -> None:
        self._killed: dict[str, int] = {}
        self._facts: dict[str, Any] = {}

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Execute the sequence that the module describes."""
        self._killed, self._facts = {}, {}
        first = await self._end_leader(environment)
        await _leader(environment)
        await operators.revive(environment)
        await self._end(environment.servers)
        late = rng.sample(environment.servers, (len(environment.servers) - 1) // 2)
        for host in environment.servers:
            if host not in late:
                await host.start()
        await _leader(environment)
        await asyncio.sleep(rng.uniform(*_WRITES_S))
        second = await self._end_leader(environment)
        for host in late:
            await host.start()
        self._facts = {"first": first, "late": [host.name for host in late], "second": second}
        return dict(self._facts)

    async def heal(self, environment: Environment) -> Evidence:
        """Start every server that does not run."""
        facts, self._facts = self._facts, {}
        killed, self._killed = self._killed, {}
        await operators.revive(environment)
        again = {name: environment.host(name).pid for name in killed}
        acted = bool(facts.get("late")) and facts.get("second") is not None
        changed = all(again[name] not in {None, pid} for name, pid in killed.items())
        return Evidence(acted=acted and changed, facts={**facts, "killed": killed, "again": again})

    async def _end_leader(self, environment: Environment) -> str | None:
        leader = await _leader(environment)
        if leader is None:
            return None
        await self._end([leader])
        return leader.name

    async def _end(self, hosts: Sequence[Host]) -> None:
        self._killed |= {host.name: pid for host in hosts if (pid := host.pid) is not None}
        await _end(hosts)


class ChokedLeader(Fault):
    """The leader's links to the others become slow, and then it is killed.

    Its messages queue up on the links, so followers have received only a part of them.
    """

    name = "choked-leader"
    needs: ClassVar[frozenset[Need]] = frozenset({Need.NETWORK})
    hold_s: ClassVar[tuple[float, float]] = (1.0, 2.0)
    calm_s: ClassVar[tuple[float, float]] = (1.0, 2.0)

    def __init__(self) -> None:
        self._killed: dict[str, int] = {}
        self._throttled = 0

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Slow down the leader's links until its messages have to wait, and kill it."""
        self._killed, self._throttled = {}, 0
        leader = await _leader(environment)
        if leader is None or leader.pid is None or environment.network is None:
            return {"choked": None}
        rate = rng.randrange(24, 64) << 10
        others = [host.name for host in environment.servers if host is not leader]
        before = await _throttled(environment, leader.name)
        for divisor in _NARROWER:
            narrow = Rule(rate_bytes_per_s=rate // divisor, delay_s=_CHOKED_DELAY_S)
            await environment.network.set_rules({(leader.name, other): narrow for other in others})
            await asyncio.sleep(rng.uniform(*_CHOKED_S))
            self._throttled = await _throttled(environment, leader.name) - before
            if self._throttled:
                break
        self._killed = {leader.name: leader.pid}
        await _end([leader])
        await environment.network.set_rules({})
        return {"choked": leader.name, "rate_bytes_per_s": narrow.rate_bytes_per_s}

    async def heal(self, environment: Environment) -> Evidence:
        """Remove the rules and start the server again."""
        if environment.network is not None:
            await environment.network.set_rules({})
        killed, self._killed = self._killed, {}
        await operators.revive(environment)
        again = {name: environment.host(name).pid for name in killed}
        changed = all(again[name] not in {None, pid} for name, pid in killed.items())
        facts = {"killed": killed, "again": again, "throttled": self._throttled}
        return Evidence(acted=bool(killed) and changed and self._throttled > 0, facts=facts)


async def _throttled(environment: Environment, name: str) -> int:
    """Return how many packets of a host had to wait for bandwidth so far."""
    if environment.network is None:
        return 0
    counts = await environment.network.counts()
    return sum(count.throttled for (source, _), count in counts.items() if source == name)


async def _leader(environment: Environment) -> Host | None:
    """Return the leader, as soon as there is one; None after `_LEADER_S_MAX`."""
    found: list[Host] = []

    async def led() -> bool:
        leader = await environment.leader(1.0)
        found[:] = [] if leader is None else [leader]
        return leader is not None

    await operators.until(led, _LEADER_S_MAX)
    return found[0] if found else None


async def _end(hosts: Sequence[Host]) -> None:
    """Send SIGKILL to all hosts before waiting for any."""
    for host in hosts:
        host.send(signal.SIGKILL)
    await asyncio.gather(*(host.kill() for host in hosts))


FAULTS: tuple[type[Fault], ...] = (LateStarter, ChokedLeader)
