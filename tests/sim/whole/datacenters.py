"""Run of a seed with two datacenters: the workload `datacenters` under one lasting fault.

Both enforce access control, and the clients have only the rights that they have in the harness.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import product

from jepsen_like.checkers.datacenters import SILENT_S
from jepsen_like.environment.access import COMMON_RULES
from jepsen_like.environment.api import EAST
from jepsen_like.workloads.datacenters import Datacenters
from raftreg_cli.processes.survivor import Survivor
from tests.sim.scheduler import Violation
from tests.sim.whole.lasting import LastingOutcome
from tests.sim.whole.load import SimLoad
from tests.sim.whole.process import ServerProcess
from tests.sim.whole.run import OPERATOR, TRACE_LINES_MAX, anomaly_lines, running
from tests.sim.whole.scene import Scene
from tests.sim.whole.witness import Witness
from tests.sim.whole.world import WholeWorld

#: The seeds of these runs. The faults take turns.
SEEDS = range(9, 1 << 62, 50)
FAULTS = (
    *("slow_link", "backlog", "cut", "one_way_cut", "restarts_in_a_cut"),
    *("recovery", "old_servers_return", "old_servers_stay"),
)
_LASTS_S, _ROUND_TRIP_S = 17.0, 0.15
_CLIENTS = "c11e0000-0000-4000-8000-000000000001"


def fault_of(seed: int) -> str:
    """Return the method of `_Run` that a seed runs."""
    return FAULTS[seed // SEEDS.step % len(FAULTS)]


def run_datacenters_seed(seed: int) -> LastingOutcome:
    """Run a seed. Raises `Violation`, whose text has the seed, the trace and all states."""
    run = _Run(world := WholeWorld(seed, agents=1, with_dns=True, operator=OPERATOR))
    with running(world, run.report):
        run.all()
        digest = world.digest(run.load.recorder.events)
        return LastingOutcome(seed, digest, fault_of(seed), world.witness.reached.counts)


class _Run:
    """The world's own cluster is west."""

    def __init__(self, world: WholeWorld) -> None:
        self.world, self.rng, world.restart_mean_s = world, world.rng, None
        self.west = list(world.servers.values())
        self.east = self._cluster("e", expect=len(EAST))
        self.workload = Datacenters(prompt_s=0.5, calls=False)
        self.load = SimLoad(world, self.workload, concurrency=7, rate=21, token=_CLIENTS)
        self.anomalies: list[str] = []

    def all(self) -> None:
        world, load, fault = self.world, self.load, fault_of(self.world.seed)
        world.start()
        self._start(self.east)
        for server in (self.west[0], self.east[0]):
            self._create_token(server)
        load.set_up()
        if fault != "old_servers_stay":
            load.begin()
        world.run(self.rng.uniform(1, 3))
        getattr(self, fault)()
        world.run(12)
        load.end()
        load.finish()
        verdict = self.workload.checker()(load.recorder.events)
        self.anomalies = anomaly_lines(verdict, load.recorder.events)
        if found := [each.message for each in verdict.anomalies] or verdict.why_unknown:
            raise Violation(f"{fault}: {verdict.why_unknown or found[0]}")

    def report(self) -> list[str]:
        world = self.world
        trace = world.notes[-TRACE_LINES_MAX:]
        return [f"replay: make sim SEED={world.seed}", *trace, *self.anomalies, *world.state()]

    # --- the faults

    def slow_link(self) -> None:
        with self._fault("wan-slow"):
            self._link(self.east, self.rng.uniform(0.3, 0.7), 1e6)
            self.world.run(_LASTS_S)

    def backlog(self) -> None:
        """East changes faster than the link can tell, while polls and old beats still arrive."""
        scene = Scene(self.world)
        with self._fault("wan-backlog"):
            self._link(self.east, _ROUND_TRIP_S, 64e3)
            for _ in range(20):
                meta = {f"k{number}": self.rng.randbytes(250).hex() for number in range(32)}
                body = {"Node": "large", "Address": "192.0.2.3", "NodeMeta": meta}
                scene.demand("PUT", "catalog/register", body, self.east[0])
                self.world.run(1)

    def cut(self) -> None:
        self._cut_one_server()
        with self._fault("wan-cut", is_silent=True):
            self._cut(self.west, self.east)
            self.world.run(_LASTS_S)

    def one_way_cut(self) -> None:
        with self._fault("wan-one-way", is_silent=True):
            for source, target in product(*self.rng.sample((self.west, self.east), 2)):
                self.world.network.block(source.name, target.name)
            self.world.run(_LASTS_S)

    def restarts_in_a_cut(self) -> None:
        """Some hosts of both sides end, or all of them."""
        world, rng = self.world, self.rng
        hosts = [*self.west, *self.east, *world.agents.values()]
        with self._fault("wan-cut", is_silent=True):
            self._cut(self.west, self.east)
            world.run(rng.uniform(0, 12))
            self.load.recorder.note("start-restarts")
            for host in rng.sample(hosts, rng.choice((3, len(hosts)))):
                rng.choice((host.kill, host.lose_power, host.terminate))()
            world.run_while(lambda: any(host.is_stopping for host in hosts), "the stops", 60)
            world.start()
            self._start(self.east)
            self.load.recorder.note("stop-restarts")
            world.run(_LASTS_S)

    def recovery(self) -> None:
        """East is lost, and recovered at the same addresses or at new ones."""
        with self._fault("east-lost", is_silent=True):
            leader = self._leader()
            for server in self.east:
                self.rng.choice((server.kill, server.lose_power))()
            self.world.run(_LASTS_S)
        with self._fault("east-recovery"):
            self._recover(leader, self.east if self.rng.random() < 0.4 else self._cluster("r"))

    def old_servers_return(self) -> None:
        """East is cut off and recovered elsewhere. Then west reaches its old quorum again."""
        old = self.east
        with self._fault("east-lost"):
            self._cut(self.west, old)
            self.world.run(self.rng.uniform(2, 12))
            self._replace_east()
            self.world.run(10)
        self._link(old)

    def old_servers_stay(self) -> None:
        """West stays with the old quorum until it loses it. So the load begins late."""
        old, before = self.east, self._followed()
        self._replace_east()
        self.world.run(_LASTS_S)
        if self._followed() != before:
            raise Violation("west has left a cluster that answers with a leader")
        self._cut(self.west, old)
        self.world.run(_LASTS_S)
        self._link(old)
        self.load.begin()

    # --- their parts

    def _followed(self) -> str:
        return self.west[0].registry.state.datacenters["east"].profile.lineage

    def _create_token(self, server: ServerProcess) -> None:
        scene, name = Scene(self.world), {"Name": "clients"}
        scene.demand(
            "PUT", "acl/policy", name | {"Rules": COMMON_RULES + Datacenters.rules}, server
        )
        scene.demand("PUT", "acl/token", {"SecretID": _CLIENTS, "Policies": [name]}, server)

    @contextmanager
    def _fault(self, name: str, *, is_silent: bool = False) -> Iterator[None]:
        """Note a fault in the history, and restore the link after it."""
        world, began = self.world, self.world.timeline.now
        world.note(self.load.recorder.note(f"start-{name}").f)
        yield
        facts = {SILENT_S: world.timeline.now - began} if is_silent else {}
        world.note(self.load.recorder.note(f"stop-{name}", facts).f)
        self._link(self.east)

    def _cut_one_server(self) -> None:
        """The agent's server loses east. Lookups and a waiting query must find a better copy."""
        world, scene = self.world, Scene(self.world)
        agent, path = scene.hosts[-1], "catalog/service/late?dc=east"
        home = [it for it in self.west if f"//{it.machine.address}:" in agent.app.view.address]
        index = scene.request("GET", path, at=agent).index
        waiting = world.spawn(lambda: scene.call("GET", f"{path}&index={index}", at=agent))
        with self._fault("wan-cut-of-one"):
            self._cut(home, self.east)
            body = {"Node": "late", "Address": "192.0.2.4", "Service": {"Service": "late"}}
            scene.demand("PUT", "catalog/register", body, self.east[0])
            world.run_while(lambda: not waiting, "the blocking query")
            found = [scene.demand("GET", path + mode, at=agent) for mode in ("", "&stale")]
            if not all(b"late" in each for each in (waiting[0].body, *found)):
                raise Violation(f"the agent stays with the old copy of {home[0].name}")

    def _link(
        self, far: Sequence[ServerProcess], round_trip_s: float = _ROUND_TRIP_S, bits: float = 0
    ) -> None:
        network = self.world.network
        for a, b in product(self.west, far):
            network.slow(a.name, b.name, round_trip_s=round_trip_s, bits_per_s=bits)
            network.path(a.name, b.name).open()
            network.path(b.name, a.name).open()

    def _cut(self, *sides: Sequence[ServerProcess]) -> None:
        for a, b in product(*sides):
            self.world.network.cut(a.name, b.name)

    def _cluster(self, prefix: str, expect: int | None = None) -> list[ServerProcess]:
        """Add hosts for the servers of east, with a witness of their own."""
        world = self.world
        servers = [ServerProcess(world, prefix + name[1:], expect) for name in EAST]
        witness = Witness(world.timeline, world.note)
        witness.began = world.began
        for server, name in zip(servers, EAST, strict=True):
            world.servers[server.name], server.witness = server, witness
            server.settings = {"node": name, "join": tuple(it.machine.address for it in servers)}
        self._link(servers)
        return servers

    def _start(self, servers: Sequence[ServerProcess]) -> None:
        for server in servers:
            server.start()
        self._leader()
        self.world.run(3)

    def _leader(self) -> ServerProcess:
        self.world.run_while(lambda: not any(it.leads for it in self.east), "an election in east")
        return next(server for server in self.east if server.leads)

    def _replace_east(self) -> None:
        """Recover the leader's data on hosts that never meet the two other servers."""
        leader, hosts = self._leader(), self._cluster("r")
        self._cut(self.east, hosts)
        self._cut(self.east, [self.world.clients])
        leader.kill()
        self._recover(leader, hosts)

    def _recover(self, leader: ServerProcess, hosts: list[ServerProcess]) -> None:
        """Found a cluster from the disk of the last leader, which has all acknowledged writes."""
        files = {name: leader.disk.read(name) for name in leader.disk.list()}
        first, self.east = hosts[self.east.index(leader)], hosts
        for name, content in files.items():
            first.disk.set_content(name, content)
        recovery = Survivor(first.disk, first._settings())
        state = recovery.become_successor()
        recovery.write()
        first.witness.recovered(state)
        for server, name in zip(hosts, EAST, strict=True):
            server.expect, self.load.addresses[name] = None, server.machine.address
            if server is not first:
                server.wipe()
        self._start(hosts)
        Scene(self.world).demand("PUT", "datacenters/resume", at=first)
