"""Faults of the network: partitions of several shapes, packet loss, delay, reordering, duplication.

Each fault is a set of rules for the switch; its counters on the links with a rule are the proof.
Clients reach every host all the time, so that they see how each side of a partition responds.
Shapes after Jepsen's nemeses (https://jepsen-io.github.io/jepsen/jepsen.nemesis.html).
"""

from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from itertools import permutations
from random import Random
from typing import Any, ClassVar, Final

from jepsen_like.environment.api import Environment, Need, Network, PairCount, Rule
from jepsen_like.nemeses.base import Evidence, Fault

CUT: Final = Rule(drop=True)

Pair = tuple[str, str]
Rules = dict[Pair, Rule]


class NoNetwork(Exception):
    """The environment has no switch, so it can't have faults of the network."""


def between(left: Iterable[str], right: Iterable[str], rule: Rule = CUT) -> Rules:
    """Return rules for both directions between two groups."""
    right = list(right)
    pairs = [(one, other) for one in left for other in right]
    return {pair: rule for a, b in pairs for pair in ((a, b), (b, a))}


def ring(order: Sequence[str]) -> Rules:
    """Return rules with which each host sees only its two neighbours; with three or fewer hosts
    they form a line.
    """
    count = len(order)
    closed = count > 3
    far = [
        (order[i], order[j])
        for i in range(count)
        for j in range(i + 2, count)
        if not (closed and i == 0 and j == count - 1)
    ]
    return {pair: CUT for a, b in far for pair in ((a, b), (b, a))}


def bridge(order: Sequence[str]) -> Rules:
    """Return rules for two halves that can't see each other; the host in the middle sees both."""
    middle = len(order) // 2
    return between(order[:middle], order[middle + 1 :])


class NetworkFault(Fault):
    """A fault that consists of rules for the switch; a counter proves it.

    Class attributes:
        counter: Field of `PairCount` that must grow.

    Attributes:
        rules: Active rules; empty while the fault is not injected.
    """

    needs: ClassVar[frozenset[Need]] = frozenset({Need.NETWORK})
    counter: ClassVar[str] = "dropped"

    def __init__(self) -> None:
        self.rules: Rules = {}
        self._before: dict[Pair, PairCount] = {}

    @abstractmethod
    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Return the rules, and a description for the history. Without rules the fault is
        impossible now.
        """

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Set the rules.

        Raises:
            NoNetwork: The environment has no switch.
        """
        network = _network(environment)
        rules, done = await self.plan(environment, rng)
        await network.set_rules(rules)
        # Count only from now on: a packet that passes a cut link after this is a leak.
        self._before = await network.counts()
        self.rules = rules
        return done

    async def heal(self, environment: Environment) -> Evidence:
        """Remove all rules; the proof is the growth of the counters since they were set."""
        if environment.network is None:
            return Evidence(acted=False, facts={"why": "there is no switch"})
        after = await environment.network.counts()
        await environment.network.set_rules({})
        rules, self.rules = self.rules, {}
        grown = {pair: _grown(self._before.get(pair, PairCount()), after[pair]) for pair in rules}
        return self.judge(rules, grown)

    def judge(self, rules: Mapping[Pair, Rule], grown: Mapping[Pair, PairCount]) -> Evidence:
        """Decide by the growth of the counters whether the fault took effect."""
        del rules
        return Evidence(acted=_sum(grown, self.counter) > 0, facts=_totals(grown))


class Cut(NetworkFault):
    """A partition. It took effect if packets were dropped, and none passed a cut link."""

    def judge(self, rules: Mapping[Pair, Rule], grown: Mapping[Pair, PairCount]) -> Evidence:
        """Decide as the class describes. A flapping partition must also have let packets pass."""
        leaks = any(
            rule.drop and not rule.flap_s and grown[pair].passed for pair, rule in rules.items()
        )
        dropped = {f"{a}>{b}": count.dropped for (a, b), count in grown.items() if count.dropped}
        flapping = any(rule.flap_s for rule in rules.values())
        acted = bool(dropped) and not leaks and (not flapping or _sum(grown, "passed") > 0)
        return Evidence(acted=acted, facts={**_totals(grown), "dropped_of": dropped})


class PartitionLeader(Cut):
    """The leader is cut off from all other servers."""

    name = "partition-leader"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Cut off the leader; no rules without one."""
        del rng
        leader = await environment.leader()
        if leader is None:
            return {}, {"leader": None}
        rest = [name for name in _servers(environment) if name != leader.name]
        return between([leader.name], rest), {"leader": leader.name, "sides": [[leader.name], rest]}


class PartitionMinority(Cut):
    """As many followers are cut off as the cluster can spare; the leader keeps its majority."""

    name = "partition-minority"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the followers."""
        leader = await environment.leader()
        names = _servers(environment)
        followers = [name for name in names if leader is None or name != leader.name]
        few = sorted(rng.sample(followers, (len(names) - 1) // 2))
        rest = [name for name in names if name not in few]
        return between(few, rest), {"sides": [few, rest]}


class PartitionMajority(Cut):
    """The servers are divided into two random halves; the larger one may have to elect a leader."""

    name = "partition-majority"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the halves."""
        order = _shuffled(_servers(environment), rng)
        half = len(order) // 2
        some, others = sorted(order[:half]), sorted(order[half:])
        return between(some, others), {"sides": [some, others]}


class PartitionRing(Cut):
    """Each server sees only its two neighbours in a ring, so each sees another majority."""

    name = "partition-ring"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the order."""
        order = _shuffled(_servers(environment), rng)
        return ring(order), {"order": order}


class PartitionBridge(Cut):
    """The servers are divided into two halves; only one server sees both."""

    name = "partition-bridge"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the order."""
        order = _shuffled(_servers(environment), rng)
        middle = len(order) // 2
        return bridge(order), {"bridge": order[middle], "order": order}


class PartitionOneWay(Cut):
    """A server, often the leader, can send but not receive, or receive but not send."""

    name = "partition-one-way"

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the server and the direction."""
        one = await _often_the_leader(environment, rng)
        outward = rng.random() < 0.5
        others = [name for name in _servers(environment) if name != one]
        pairs = [(one, other) if outward else (other, one) for other in others]
        side = "it can't send" if outward else "it can't receive"
        return dict.fromkeys(pairs, CUT), {"server": one, "cut": side}


class PartitionFlapping(Cut):
    """A server, the leader if there is one, is cut off and reconnected periodically."""

    name = "partition-flapping"
    hold_s = (4.0, 8.0)

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the period, from shorter than an election timeout to longer."""
        leader = await environment.leader()
        names = _servers(environment)
        one = leader.name if leader is not None else rng.choice(names)
        flap_s = round(rng.uniform(0.2, 1.5), 3)
        rest = [name for name in names if name != one]
        return between([one], rest, Rule(drop=True, flap_s=flap_s)), {
            "sides": [[one], rest],
            "flap_s": flap_s,
        }


class PartitionAgents(Cut):
    """All agents are cut off from all servers."""

    name = "partition-agents"
    agents = 1

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Cut off the agents."""
        del rng
        agents = [host.name for host in environment.agents]
        servers = [host.name for host in (*environment.servers, *environment.spares)]
        return between(agents, servers), {"sides": [agents, servers]}


class PartitionHost(Cut):
    """An agent is cut off from all servers, in one direction or both, for up to 15 s."""

    name = "partition-host"
    agents = 1
    hold_s = (1.0, 15.0)

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the agent and the direction."""
        agent = rng.choice(environment.agents).name
        servers = [host.name for host in (*environment.servers, *environment.spares)]
        rules, lost = _any_direction(agent, servers, rng)
        return rules, {"sides": [[agent], servers], "lost": lost}


class PartitionServer(Cut):
    """A server, often the leader, is cut off from all hosts, in one direction or both."""

    name = "partition-server"
    agents = 3
    hold_s = (1.0, 15.0)

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the server and the direction. Unlike a killed server, it closes no connection."""
        if len(environment.servers) == 1:
            return {}, {"skipped": "the agents would have no server left"}
        one = await _often_the_leader(environment, rng)
        hosts = (*environment.servers, *environment.spares, *environment.agents)
        rules, lost = _any_direction(one, [host.name for host in hosts if host.name != one], rng)
        return rules, {"server": one, "lost": lost}


class PartitionServices(Cut):
    """The host of one service is cut off from those of the others; all see the servers."""

    name = "partition-services"
    agents = 2
    mesh = True

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Choose the host."""
        names = [host.name for host in environment.agents]
        one = rng.choice(names)
        rest = [name for name in names if name != one]
        return between([one], rest), {"apart": [[one], rest]}


class UniformFault(NetworkFault):
    """A fault with the same rule on every link between servers and agents."""

    @abstractmethod
    def rule(self, rng: Random) -> Rule:
        """Return the rule."""

    async def plan(self, environment: Environment, rng: Random) -> tuple[Rules, dict[str, Any]]:
        """Apply the rule to every link but those of the clients."""
        rule = self.rule(rng)
        names = [
            host.name for host in (*environment.servers, *environment.spares, *environment.agents)
        ]
        default = Rule()
        changed = {
            field: getattr(rule, field)
            for field in rule.__struct_fields__
            if getattr(rule, field) != getattr(default, field)
        }
        return dict.fromkeys(permutations(names, 2), rule), changed


class Loss(UniformFault):
    """Packets are lost at random."""

    name = "loss"

    def rule(self, rng: Random) -> Rule:
        """Return a rule with a loss of 5 to 30 %."""
        return Rule(loss=round(rng.uniform(0.05, 0.3), 3))


class Delay(UniformFault):
    """Every packet is delayed."""

    name = "delay"
    counter = "delayed"

    def rule(self, rng: Random) -> Rule:
        """Return a rule with a one-way delay of 20 to 150 ms, as between towns or continents."""
        delay_s = round(rng.uniform(0.02, 0.15), 3)
        return Rule(delay_s=delay_s, jitter_s=delay_s / 10)


class Reorder(UniformFault):
    """Packets arrive in another order."""

    name = "reorder"
    counter = "reordered"

    def rule(self, rng: Random) -> Rule:
        """Return a rule with a random delay of up to 10 to 50 ms."""
        return Rule(delay_s=0.001, jitter_s=round(rng.uniform(0.01, 0.05), 3))


class Bandwidth(UniformFault):
    """Every link has little bandwidth; packets that do not fit in its queue are lost."""

    name = "bandwidth"
    counter = "throttled"

    def rule(self, rng: Random) -> Rule:
        """Return a rule with 4 to 12 KiB/s; a link needs about 12 KiB/s at 50 operations per
        second.
        """
        return Rule(rate_bytes_per_s=rng.randrange(4, 13) << 10)


class Duplicate(UniformFault):
    """Packets arrive twice, the second time later."""

    name = "duplicate"
    counter = "duplicated"

    def rule(self, rng: Random) -> Rule:
        """Return a rule that duplicates 10 to 50 % of the packets."""
        return Rule(duplicate=round(rng.uniform(0.1, 0.5), 3), jitter_s=0.005)


FAULTS: Final[tuple[type[Fault], ...]] = (
    PartitionLeader,
    PartitionMinority,
    PartitionMajority,
    PartitionRing,
    PartitionBridge,
    PartitionOneWay,
    PartitionFlapping,
    PartitionAgents,
    PartitionHost,
    PartitionServer,
    PartitionServices,
    Loss,
    Delay,
    Reorder,
    Bandwidth,
    Duplicate,
)


def _network(environment: Environment) -> Network:
    if environment.network is None:
        raise NoNetwork("the hosts share this machine's loopback: there is no switch between them")
    return environment.network


def _servers(environment: Environment) -> list[str]:
    return [host.name for host in environment.servers]


async def _often_the_leader(environment: Environment, rng: Random) -> str:
    leader = await environment.leader() if rng.random() < 0.5 else None
    return leader.name if leader is not None else rng.choice(_servers(environment))


def _any_direction(one: str, others: Sequence[str], rng: Random) -> tuple[Rules, str]:
    """Return rules that drop the packets from a host, to it, or both; and a word for the choice."""
    sent = {(one, other): CUT for other in others}
    received = {(other, one): CUT for other in others}
    return rng.choice([(sent, "sent"), (received, "received"), (sent | received, "all")])


def _shuffled(names: Sequence[str], rng: Random) -> list[str]:
    return rng.sample(names, len(names))


def _grown(before: PairCount, after: PairCount) -> PairCount:
    return PairCount(
        **{
            field: getattr(after, field) - getattr(before, field)
            for field in PairCount.__struct_fields__
        }
    )


def _sum(counts: Mapping[Pair, PairCount], field: str) -> int:
    return sum(getattr(count, field) for count in counts.values())


def _totals(counts: Mapping[Pair, PairCount]) -> dict[str, int]:
    """Return the sums over the links with rules; omit zeros except for "passed"."""
    sums = {field: _sum(counts, field) for field in PairCount.__struct_fields__}
    return {field: number for field, number in sums.items() if number or field == "passed"}
