"""Run of a seed that demands service while a fault lasts.

A storm of random faults comes first. Then one fault stays in force, and all hosts that it does not
excuse must serve. TigerBeetle's simulator tests liveness in this way.
"""

import math
from collections import Counter
from functools import partial
from random import Random

import msgspec

from raftreg.core.expiry.lease import restart_lease_s
from raftreg.model import SERF_HEALTH
from tests.sim.scheduler import Violation
from tests.sim.states import Rare
from tests.sim.whole.churn import Churn
from tests.sim.whole.deadlines import Deadlines
from tests.sim.whole.episodes import EPISODES, QUOTA_BYTES, RESTART_LEASE_S, Episode, Episodes
from tests.sim.whole.faults import Faults
from tests.sim.whole.holders import Holders
from tests.sim.whole.leases import REAP_AFTER_S
from tests.sim.whole.problems import demand_empty, demand_listed
from tests.sim.whole.process import Process
from tests.sim.whole.run import OPERATOR, TRACE_LINES_MAX, running, same_everywhere
from tests.sim.whole.scene import Scene
from tests.sim.whole.views import tables_of
from tests.sim.whole.watchers import Watchers
from tests.sim.whole.world import WholeWorld

#: Time to notice a fault and to move away from it, and time for which it lasts after that.
_ADAPTS_S, _LASTS_S = 7.0, 9.0
_CHECK_EVERY_S = 0.2


class LastingOutcome(msgspec.Struct, frozen=True):
    """Summary of a run."""

    seed: int
    digest: str
    episode: str
    reached: Counter[Rare]


def episode_of(seed: int) -> Episode:
    """Return the lasting fault of a seed. The faults take turns, in steps of ten seeds."""
    return EPISODES[seed // 10 % len(EPISODES)]


def run_lasting_seed(seed: int, seconds: float = 10.0) -> LastingOutcome:
    """Run a seed, with a storm of some seconds.

    Raises:
        Violation: Its text has the seed, the trace and the state of all servers.
    """
    episode = episode_of(seed)
    world = _world_of(seed, episode)
    with running(world, partial(_report, world)):
        _Run(world).all(episode, seconds)
        return LastingOutcome(seed, world.digest(), episode.__name__, world.witness.reached.counts)


def _world_of(seed: int, episode: Episode) -> WholeWorld:
    rng = Random(f"{seed}/plan")
    world = WholeWorld(
        seed,
        size=rng.choice((3, 3, 3, 3, 3, 5)),
        spares=int(episode is Episodes.clone),
        agents=13 if episode is Episodes.mass_silence else 3,
        operator=rng.choice(("", OPERATOR)),
    )
    if episode is Episodes.slow_disks:
        world.segment_bytes = 1 << 24  # each new segment takes three syncs
    world.witness.leases.multiplier = multiplier = rng.choice((1.0, 2.0))
    for server in world.servers.values():
        server.settings = {
            "session_ttl_min_s": 1.0,
            "session_ttl_multiplier": multiplier,
            "reap_after_s": REAP_AFTER_S,
            "quota_bytes": QUOTA_BYTES * (1 if episode is Episodes.full_store else 100),
        }
    for host in (*world.servers.values(), *world.agents.values()):
        host.settings["restart_lease_s"] = RESTART_LEASE_S
    return world


def _report(world: WholeWorld) -> list[str]:
    trace = world.notes[-TRACE_LINES_MAX:]
    return [f"replay: make sim SEED={world.seed}", "trace:", *trace, "servers:", *world.state()]


class _Run:
    def __init__(self, world: WholeWorld) -> None:
        self.world = world
        self.scene = scene = Scene(world)
        self.watchers, self.holders = Watchers(scene), Holders(scene)
        self.churn, self.deadlines = Churn(scene), Deadlines(scene)
        self.faults = Faults(
            world, scene.rng.choice((0.7, 1.5)), lambda *_: None, stops_agents=True
        )
        self.faults.kinds = [kind for kind in self.faults.kinds if kind != self.faults._join]

    def all(self, episode: Episode, seconds: float) -> None:
        """Run everything from the start to the final checks."""
        world, scene = self.world, self.scene
        world.start()
        self._until_healthy()
        self.watchers.begin()
        scene.demand("PUT", "session/create", {"TTL": "2s"})  # must end again after a restore
        scene.backup = scene.demand("GET", "snapshot")
        self.holders.begin()
        self._keep_checking()
        if episode is not Episodes.mass_silence:  # which is long enough
            self.churn.begin()
            self.faults.begin()
            world.run(seconds)
            self._heal()
        world.restart_mean_s, scene.judged_since = None, scene.now
        world.note(f"LASTING {episode.__name__}")
        episode(Episodes(scene, self.holders, self.deadlines))
        began = scene.now
        self._demand_service()
        demand_listed(scene, began)
        self._heal()
        demand_empty(scene)
        same_everywhere(world)

    def _keep_checking(self) -> None:
        self.watchers.check()
        self.deadlines.check()
        self.world.timeline.call_later(_CHECK_EVERY_S, self._keep_checking)

    def _heal(self) -> None:
        scene = self.scene
        scene.judged_since = scene.steady_since = math.inf
        scene.impaired.clear()
        self.world.restart_mean_s = 1.0
        self.faults.end()
        self._until_healthy()

    def _until_healthy(self) -> None:
        """Wait until each host renews its lease, and has its rows and all others."""
        since = self.scene.now
        for host in (*self.scene.hosts, *self.world.agents.values()):
            self.world.run_while(
                lambda it=host: not self._is_healthy(it, since), f"the return of {host.name}"
            )

    def _is_healthy(self, host: Process, since: float) -> bool:
        leader, leases = self.world.leader(), self.world.witness.leases
        if (
            leader is None
            or host.name in leases.ended_at
            or not leases.is_renewed(host.name, since)
        ):
            return False
        if restart_lease_s(leader.registry.state.catalog.check(host.name, SERF_HEALTH)):
            return False
        if host.name in self.world.servers:
            return True
        state, view, local = leader.registry.state, host.app.view, host.app.local
        return view.leader_known and local.registrar.quiet and tables_of(view) == tables_of(state)

    def _demand_service(self) -> None:
        """Give the cluster time to adapt. Then each working host must serve, under one leader."""
        world, scene = self.world, self.scene
        world.run(_ADAPTS_S + scene.slack_s)
        world.run_while(lambda: not self._has_working_leader(), "an election", 10 + scene.slack_s)
        world.note("steady")
        scene.steady_since, leaders = scene.now, world.witness.invariants.leaders
        term, index = max(leaders), world.leader().registry.state.index
        for host in scene.working():
            world.spawn(partial(self._write_and_read, host))
        self.watchers.read_everywhere()
        world.run(_LASTS_S + scene.slack_s)
        if max(leaders) != term:
            raise Violation("the leader changes again and again under a lasting fault")
        for host in scene.working():
            if host.name in world.agents and host.app.view.catalog.index < index:
                raise Violation(f"the view of {host.name} stands still")

    def _has_working_leader(self) -> bool:
        leader = self.world.leader()
        return leader is not None and leader.name not in self.scene.impaired

    async def _write_and_read(self, host: Process) -> None:
        scene = self.scene
        for method, body in (("PUT", b"1"), ("GET", b"")):
            response = await scene.call(method, f"kv/{host.name}", body, host, 6 + scene.slack_s)
            if response.status != 200:
                raise Violation(f"{method} at {host.name} fails: {response.status} {response.body}")
