"""Run of a seed: workload, cluster, faults, recovery, final operations, verdict."""

import gc
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import closing, contextmanager
from random import Random

import msgspec

from jepsen_like.checkers.verdict import Valid, Verdict
from jepsen_like.history import Event, Type
from jepsen_like.workloads import SIMULATED
from jepsen_like.workloads.base import Workload
from raftreg.core.levels import NEWEST
from tests.sim.scheduler import Violation
from tests.sim.states import Rare
from tests.sim.tuning import WHOLE, limits_of, tuned
from tests.sim.whole.faults import Faults
from tests.sim.whole.load import SimLoad
from tests.sim.whole.process import ServerProcess
from tests.sim.whole.seams import installed
from tests.sim.whole.world import WholeWorld

SECONDS = 12.0
OPERATOR = "6f1b6a0e-0a1e-4d5a-8c1a-222222222222"
TRACE_LINES_MAX = 60
HISTORY_LINES_MAX = 30
#: A storm may let so little through that there is nothing to judge. Any other doubt is a violation.
_TOO_LITTLE = re.compile(r"^no\w* .*\b(acknowledged|acquired|accepted|given|answered|showed)\b")


class WholeOutcome(msgspec.Struct, frozen=True):
    """Summary of a run.

    Attributes:
        operations, acked: Operations of clients, and the number of successful ones.
        terms: Highest term that had a leader.
        faults: Number of faults.
        restores: Number of snapshots that servers loaded or received.
        verdict: Result of the checker ("true", or "unknown" if nothing was acknowledged).
    """

    seed: int
    digest: str
    workload: str
    operations: int
    acked: int
    terms: int
    faults: int
    restores: int
    verdict: str
    reached: Counter[Rare]


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters of a run, chosen by its seed."""

    workload: str
    size: int
    spares: int
    concurrency: int
    rate: float
    fault_every_s: float
    holds_level: bool


def plan_of(seed: int) -> Plan:
    """Return the parameters for a seed."""
    rng = Random(f"{seed}/plan")
    return Plan(
        # Drawn apart: another list of workloads leaves the rest of the run as it is.
        workload=Random(f"{seed}/workload").choice(sorted(SIMULATED)),
        size=rng.choice((3, 3, 3, 5)),
        spares=rng.choice((0, 0, 1)),
        concurrency=rng.choice((3, 5, 8)),
        rate=rng.choice((10.0, 20.0, 40.0)),
        # Some runs are calm: what is late without a fault, or lost, has no excuse.
        fault_every_s=rng.choice((0.7, 1.5, 3.0, 3.0, 1000.0)),
        holds_level=rng.random() < 0.25,
    )


def run_whole_seed(
    seed: int,
    seconds: float = SECONDS,
    workload: str | None = None,
    faults: Collection[str] = (),
) -> WholeOutcome:
    """Run a seed.

    Args:
        seed: Decides everything.
        seconds: Simulated time under faults.
        workload: Replaces the workload that the seed chooses.
        faults: Replaces the faults that the seed chooses, and makes sure that there are some.

    Raises:
        Violation: Its text has the seed, the trace and the state of all servers.
    """
    plan = plan_of(seed)
    plan = msgspec.structs.replace(plan, workload=workload or plan.workload)
    if faults:
        plan = msgspec.structs.replace(plan, fault_every_s=min(plan.fault_every_s, 3.0))
    kind = SIMULATED[plan.workload]
    world = WholeWorld(
        seed,
        size=plan.size,
        spares=plan.spares,
        agents=kind.agents,
        with_dns=kind.agents > 0,
        operator=OPERATOR if kind.access_control else "",
    )
    run = _Run(world, plan, kind(), faults)
    with running(world, run.report):
        return run.all(seconds)


@contextmanager
def running(world: WholeWorld, report: Callable[[], list[str]]) -> Iterator[None]:
    """Run a block with the limits of a world's seed; add the lines of a report to any error."""
    world.limits = limits_of(world.seed, (20, 60, 150))
    collecting = gc.isenabled()
    gc.disable()  # a collection in the middle only costs time: a run is over in seconds
    try:
        with tuned(world.seed, WHOLE), installed(world), closing(world):
            try:
                yield
            except Exception as fault:
                what = str(fault) if isinstance(fault, Violation) else repr(fault)
                head = f"seed {world.seed} at {world.timeline.now - world.began:.4f} s: {what}"
                raise Violation("\n  ".join([head, *report()])) from fault
    finally:
        if collecting:
            gc.enable()


def same_everywhere(world: WholeWorld) -> None:
    """Wait until all servers have the same registry, byte for byte, at the newest level."""
    servers = world.members()
    world.run_while(lambda: any(it.registry.state.level < NEWEST for it in servers), "the level")
    world.run_while(lambda: len(set(map(_index, servers))) > 1, "catching up", 20.0)
    if len({b"".join(server.registry.snapshot()) for server in servers}) > 1:
        raise Violation(f"servers hold different registries at index {_index(servers[0])}")


class _Run:
    def __init__(
        self, world: WholeWorld, plan: Plan, workload: Workload, faults: Collection[str]
    ) -> None:
        self.world = world
        self.plan = plan
        self.workload = workload
        self.seconds = SECONDS
        self.load = SimLoad(world, workload, concurrency=plan.concurrency, rate=plan.rate)
        self.faults = Faults(world, plan.fault_every_s, self.load.recorder.note, faults)
        world.on_start = self.faults.process_started
        self.verdict: Verdict | None = None

    def all(self, seconds: float) -> WholeOutcome:
        """Run everything from the start to the verdict."""
        world, load = self.world, self.load
        self.seconds = seconds
        if self.plan.holds_level:
            world.servers["n2"].settings["feature_level_max"] = NEWEST - 1
        world.start()
        world.run_while(lambda: world.leader() is None, "the first election")
        load.set_up()
        load.begin()
        self.faults.begin()
        world.run(seconds / 2)
        if self.plan.holds_level:
            self._lift_hold(world.servers["n2"])
        world.run(seconds / 2)
        self.faults.end()
        load.end()
        if not load.finish():
            raise Violation("a final operation never succeeded in a whole cluster")
        same_everywhere(world)
        return self._outcome(self._judge(load.recorder.events))

    def _lift_hold(self, server: ServerProcess) -> None:
        """Let the feature level rise, by a restart of the server that has held it."""
        self.world.witness.reached(Rare.LEVEL_RAISED)
        del server.settings["feature_level_max"]
        self.faults.kill(server)

    def _judge(self, events: Sequence[Event]) -> Verdict:
        verdict = self.verdict = self.workload.checker()(events)
        if verdict.valid is Valid.FALSE:
            raise Violation(f"{verdict.checker}: {verdict.anomalies[0].message}")
        if verdict.valid is Valid.UNKNOWN and not _TOO_LITTLE.search(verdict.why_unknown):
            raise Violation(f"{verdict.checker} does not know: {verdict.why_unknown}")
        return verdict

    def _outcome(self, verdict: Verdict) -> WholeOutcome:
        counts, world = self.load.recorder.counts, self.world
        return WholeOutcome(
            seed=world.seed,
            digest=world.digest(self.load.recorder.events),
            workload=self.plan.workload,
            operations=counts[Type.INVOKE],
            acked=counts[Type.OK],
            terms=max(world.witness.invariants.leaders),
            faults=self.faults.count,
            restores=sum(world.witness.restores.values()),
            verdict=verdict.valid.value,
            reached=world.witness.reached.counts,
        )

    # --- the report

    def report(self) -> list[str]:
        """Return the command that repeats the run, the last events and all server states."""
        world = self.world
        return [
            f"replay: make sim SEED={world.seed} "
            f'ARGS="--seconds {self.seconds:g} --workload {self.plan.workload}"',
            f"run: {self.plan}",
            "trace:",
            *world.notes[-TRACE_LINES_MAX:],
            *anomaly_lines(self.verdict, self._events()),
            "last operations:",
            *map(_told, self._events()[-HISTORY_LINES_MAX:]),
            "servers:",
            *world.state(),
        ]

    def _events(self) -> list[Event]:
        return self.load.recorder.events


def anomaly_lines(verdict: Verdict | None, events: Sequence[Event]) -> list[str]:
    """Return the first anomalies with their events, for a report."""
    lines = []
    for anomaly in verdict.anomalies[:5] if verdict else ():
        lines.append(f"anomaly {anomaly.kind}: {anomaly.message}")
        lines += [f"  {_told(events[index])}" for index in anomaly.events[:20]]
    return lines


def _index(server: ServerProcess) -> int:
    return server.registry.state.index


def _told(event: Event) -> str:
    parts = [f"{event.time_ns / 1e9:8.4f} #{event.index} process {event.process}", event.type.value]
    parts += [event.f, event.key or "", repr(event.value)]
    parts += [f"at {event.node}" if event.node else "", f"index {event.raft_index}"]
    return " ".join(part for part in parts if part) + (f": {event.error}" if event.error else "")
