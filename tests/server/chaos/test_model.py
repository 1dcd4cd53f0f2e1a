"""Random commands, lost messages, leader changes and clocks that jump: every fault ends in time.

The leaders' code is the real one. The cluster is a model: one state, a leader whose lease can't be
confirmed by others, and hosts that renew their leases and hand orders on, as agents and sidecars.
"""

from contextlib import suppress
from random import Random

import msgspec
import pytest

from raftreg.core import commands, levels
from raftreg.core.commands import ConfigSet, Register
from raftreg.core.config.entries.chaos import CLUSTER, EXPERIMENT, FaultKind, State
from raftreg.core.config.entry_history import Stamp
from raftreg.errors import NoLeader, NotProposed, RaftregError, UnknownOutcome
from raftreg.mesh.chaos.gates import experiments, unfinished
from raftreg.mesh.chaos.orders import ORDER_S_MAX, HostReport, OrderTable
from raftreg.mesh.stats.traffic import Sums
from raftreg.mesh.types import Outcome
from raftreg.model import ConfigEntry, Node, ServiceInstance
from raftreg.raft.api import Role
from raftreg.runtime.clock import ManualClock
from raftreg.server.chaos.leader import ChaosLeader, stopped, write_experiment
from raftreg.server.chaos.plan import Start
from raftreg.server.cluster.leadership import Leadership
from raftreg.server.expiry.renewals import NodeRenewal, Renewal, RenewalResponse
from raftreg.server.machine import RegistryMachine

STEPS = 1500
HOSTS = ("n1", "n2", "n3", "n4")
FAULTS = (FaultKind.MAINTENANCE, FaultKind.DELAY, FaultKind.PAUSE)
KINDS = tuple(each.value for each in FAULTS)


class Cluster:
    """The registry, and the server that leads."""

    def __init__(self, rng):
        self.rng = rng
        self.now_s = 0.0
        self.machine = RegistryMachine()
        self.machine.raise_level(levels.NEWEST)
        self.servers = [Server(self) for _ in range(3)]
        self.hosts = [Host(self, name) for name in HOSTS]
        self.term = 0
        self.leader = None
        self.owner_agrees = self.cluster_agrees = True
        for host in HOSTS:
            service = ServiceInstance(node=host, id=f"api-{host}", name="api")
            self.apply(Register(node=Node(name=host, address="10.0.0.1"), service=service))
        self.agree()
        self.elect()

    def apply(self, command):
        """Commit a command."""
        outcome = self.machine.apply(commands.encode(command), 0)
        self.machine.entry_applied(0)
        return outcome

    def agree(self):
        """Write the agreements of owner and cluster."""
        block = {"Chaos": {"Enabled": self.owner_agrees, "HealthyMin": 1}}
        for kind, name, body in (
            ("service-defaults", "api", {"Raftreg": block}),
            (EXPERIMENT, CLUSTER, {"Enabled": self.cluster_agrees}),
        ):
            self.apply(ConfigSet(entry=ConfigEntry(kind=kind, name=name, body=body)))

    def elect(self):
        """Choose a leader, perhaps the same one. The former learns of it at some later time."""
        self.term += 1
        self.leader = self.rng.choice(self.servers)
        self.leader.become(Role.LEADER, self.term)

    def allowed(self):
        """Return the experiments whose faults may last now."""
        agreed = self.owner_agrees and self.cluster_agrees
        found = experiments(self.machine.state.config).items()
        return {number for number, each in found if agreed and each.state is State.RUNNING}


class Server:
    """A server: replica, leases, leader channel and call records in one stand-in."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.clock = ManualClock(cluster.rng.uniform(0, 1e6))
        self.leadership = Leadership(self, cluster.machine, self.clock.monotonic)
        self.chaos = ChaosLeader(
            self,
            self.leadership,
            self,
            cluster.machine,
            self,
            self,
            self.clock,
            Random(cluster.rng.random()),
        )

    def on_role_change(self, changed):
        """See `ReplicaAPI`."""
        self.become = changed

    def handle(self, kind, start):
        """See `LeaderChannel`."""
        del kind
        self.start = start

    async def instance_rates(self, service):
        """No caller reports its instances."""
        del service
        return {}

    def on_traffic(self, listener):
        """See `CallRecords`."""

    async def propose(self, command, *, timeout_s, in_term, load):
        """Commit a command of the present term. Some are lost, and some responses."""
        del timeout_s
        if self is not self.cluster.leader or in_term != self.cluster.term:
            raise NoLeader
        fate = self.cluster.rng.random()
        if fate < 0.05:
            raise NotProposed("lost")
        outcome = self.cluster.apply(commands.decode(command))
        if fate < 0.1:
            raise UnknownOutcome("the response was lost")
        return outcome

    async def renew(self, renewal):
        """Renew leases, if this server can confirm that it leads."""
        if self is not self.cluster.leader:
            raise NoLeader
        return RenewalResponse(nodes={each.name: "ok" for each in renewal.nodes})

    async def work(self):
        """Count the calls to the service, and decide."""
        sums = Sums()
        for _ in range(10):
            sums.add(Outcome(status=200, duration_s=0.01), 0)
        self.chaos._seen.calls_to("api").add("web", sums, self.clock.monotonic())
        if self.leadership.term is not None:
            with suppress(RaftregError):
                await self.chaos.tick(self.leadership.term)


class Host:
    """An agent, and a sidecar that asks it for orders.

    Attributes:
        agrees: Its file allows faults.
        ordered_s: Time of the last order that a leader has given, by experiment.
    """

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.name = name
        self.offset_s = cluster.rng.uniform(0, 1e6)
        self.agrees = True
        self.agent, self.sidecar = OrderTable(FAULTS), OrderTable(FAULTS)
        self.ordered_s = {}
        #: Responses on their way: time of arrival, receiver and its arguments.
        self.coming = {}
        #: Links that are cut, with the end of that.
        self.cut = {}

    @property
    def now_s(self):
        """Monotonic time of this host."""
        return self.cluster.now_s + self.offset_s

    async def work(self):
        """Receive responses, and send the next requests. A request waits for the one before."""
        for name, (arrives_s, table, orders, asked_s) in list(self.coming.items()):
            if arrives_s <= self.cluster.now_s:
                del self.coming[name]
                table.replace(orders, asked_s)
        self.cut = {name: end_s for name, end_s in self.cut.items() if self.cluster.now_s < end_s}
        if "agent" not in self.coming | self.cut:
            with suppress(RaftregError):
                self._expect("agent", self.agent, await self._renew())
        if "sidecar" not in self.coming | self.cut:
            self._expect("sidecar", self.sidecar, self.agent.at(self.now_s))

    def _expect(self, name, table, orders):
        rng = self.cluster.rng
        late_s = rng.choice((0.0, 0.0, 0.1, rng.uniform(0, 3)))
        if rng.random() < 0.9:
            self.coming[name] = (self.cluster.now_s + late_s, table, orders, self.now_s)

    async def _renew(self):
        """Renew the lease at any server; return the orders."""
        able = {f"api-{self.name}": KINDS}
        report = HostReport(faults=KINDS, able=able) if self.agrees else None
        renewal = Renewal(nodes=(NodeRenewal(name=self.name, chaos=report),))
        server = self.cluster.rng.choice([self.cluster.leader, *self.cluster.servers])
        orders = (await server.chaos.renew(renewal)).orders.get(self.name, ())
        for order in orders:
            assert self.agrees
            assert order.experiment in self.cluster.allowed()
            self.ordered_s[order.experiment] = self.cluster.now_s
        return orders

    def faults(self):
        """Return the faults that act, after a check that none has outlived its last order."""
        found = {*self.agent.at(self.now_s), *self.sidecar.at(self.now_s)}
        for order in found:
            age_s = self.cluster.now_s - self.ordered_s[order.experiment]
            assert age_s <= ORDER_S_MAX + 0.001, order
        return found


async def _start(cluster, rng):
    """Start an experiment; it may be refused."""
    kind = rng.choice(FAULTS)
    value = {"Value": "100ms"} if kind is FaultKind.DELAY else {}
    body = {"Service": "api", "Fault": kind.value, "For": f"{rng.randint(10, 120)}s"}
    asked = Start(msgspec.json.encode(body | value), dry_run=False, stamp=Stamp())
    with suppress(RaftregError):
        await cluster.leader.start(asked)


def _stop(cluster):
    """End all experiments."""
    config = cluster.machine.state.config
    for number, each in unfinished(config).items():
        if each.is_open:
            index = config[EXPERIMENT, number].modify_index
            cluster.apply(write_experiment(number, stopped(each, "anna"), index))


async def _disturb(cluster, rng):
    """Do what a person, an outage or a wrong clock does."""
    match rng.choice(("start",) * 8 + ("stop", "agree", "cut", "elect", "clock")):
        case "start":
            await _start(cluster, rng)
        case "stop":
            _stop(cluster)
        case "agree":
            cluster.owner_agrees, cluster.cluster_agrees = (rng.random() < 0.9 for _ in range(2))
            rng.choice(cluster.hosts).agrees = rng.random() < 0.8
            cluster.agree()
        case "cut":
            link = rng.choice(("agent", "sidecar"))
            for host in cluster.hosts:
                host.cut[link] = cluster.now_s + rng.uniform(0, 30)
        case "elect":
            cluster.elect()
        case "clock":
            rng.choice(cluster.servers).clock.jump_wall(rng.uniform(-1e6, 1e6))


@pytest.mark.parametrize("seed", range(4))
async def test_no_fault_lives_longer_than_ten_seconds_without_a_renewal(seed):
    """Nor is one ordered after an agreement was withdrawn."""
    rng = Random(seed)
    cluster = Cluster(rng)
    acted = set()
    for _ in range(STEPS):
        passed_s = rng.uniform(0.1, 1.5)
        cluster.now_s += passed_s
        for server in cluster.servers:
            server.clock.advance(passed_s)
            await server.work()
            if server is not cluster.leader and rng.random() < 0.3:
                server.become(Role.FOLLOWER, cluster.term)
        for host in cluster.hosts:
            await host.work()
            acted |= {order.experiment for order in host.faults()}
        if rng.random() < 0.1:
            await _disturb(cluster, rng)
    assert len(acted) > 3  # otherwise nothing was shown
