"""Runs one test in phases (setup, load under faults, healing, final operations) and records it.

The environment must be running, and is left running; `jepsen_like.execute` builds and stops it. The
verdict comes later, from the folder (`jepsen_like.decide`).
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine
from typing import Any, Final

import msgspec

from jepsen_like.client import Client
from jepsen_like.cpu_contention import CpuContention
from jepsen_like.environment.api import Environment
from jepsen_like.folder import Folder
from jepsen_like.generator import child
from jepsen_like.interrupt import Interrupt
from jepsen_like.liveness import LivenessWatch
from jepsen_like.load import Load
from jepsen_like.nemeses.combination import FaultSelector
from jepsen_like.nemeses.lasting import Lasting
from jepsen_like.nemeses.schedule import Nemesis
from jepsen_like.probes import Probes
from jepsen_like.problem_list import ProblemWatch
from jepsen_like.progress import Progress
from jepsen_like.recorder import Recorder
from jepsen_like.recovery import trouble
from jepsen_like.resources import watch_resources
from jepsen_like.workloads.base import Workload

READY_S_MAX: Final = 60.0  #: time limit for the healed cluster until all hosts work
_READY_POLL_S: Final = 0.2
_LEADER_POLL_S: Final = 2.0


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """Workload, faults and limits of a run.

    Attributes:
        workload: Makes and invokes the operations.
        selector: Selects the faults to inject.
        seed: Random seed.
        time_limit_s: Length of the load.
        rate: Operations per second, over all workers.
        concurrency: Number of workers.
    """

    workload: Workload
    selector: FaultSelector
    seed: int
    time_limit_s: float
    rate: float
    concurrency: int


class Runner:
    """Runs a plan on an environment and records the history.

    Args:
        plan: The plan.
        environment: Running hosts.
        client: Sends requests to these hosts.
        folder: Gets the history and the injected faults.
        progress: Shows the state of the run.
        interrupt: Tells when a signal asks the run to end.
    """

    def __init__(
        self,
        plan: Plan,
        environment: Environment,
        client: Client,
        folder: Folder,
        progress: Progress,
        interrupt: Interrupt,
    ) -> None:
        self._plan = plan
        self._environment = environment
        self._client = client
        self._progress = progress
        loop = asyncio.get_running_loop()
        start_s = loop.time()
        self._recorder = Recorder(folder.history, lambda: int((loop.time() - start_s) * 1e9))
        servers = tuple(host.name for host in environment.servers)
        agents = tuple(host.name for host in environment.agents)
        self._liveness = LivenessWatch(client, servers, agents, self._recorder)
        lasts = any(isinstance(fault, Lasting) for fault in plan.selector.faults)
        self._probes = Probes(client, (*servers, *agents) if lasts else (), self._recorder)
        self._problems = ProblemWatch(environment, self._recorder, is_on=lasts)
        self._load = Load(
            workload=plan.workload,
            client=client,
            servers=servers,
            agents=agents,
            recorder=self._recorder,
            seed=plan.seed,
            concurrency=plan.concurrency,
            rate=plan.rate,
        )
        self._nemesis = Nemesis(
            plan.selector,
            environment,
            self._recorder,
            folder.nemesis,
            child(plan.seed, "nemesis"),
        )
        self._interrupt = interrupt
        interrupt.noticed = self._interrupted
        progress.counts = lambda: dict(self._recorder.counts)
        progress.faults = lambda: self._nemesis.current

    async def run(self) -> None:
        """Execute all phases; after a signal only those that heal and stop."""
        with self._recorder:
            async with self._beside(self._recorder.flush_often(), self._progress.show()):
                if await self._setup():
                    contention = CpuContention(self._recorder).watch(self._environment)
                    resources = watch_resources(self._environment, self._recorder)
                    async with self._beside(contention, resources, self._liveness.watch()):
                        await self._under_faults()
                        is_ready = await self._finish()
                    if is_ready:
                        await self._liveness.read(last=True)
                self._phase("stop")
            self._interrupt.noticed = lambda _: None

    async def _setup(self) -> bool:
        self._phase("setup")
        return await self._unless_interrupted(self._load.setup())

    async def _under_faults(self) -> None:
        """Run load and nemesis at the same time; then heal the faults that are still active."""
        loop = asyncio.get_running_loop()
        start_s, over = loop.time(), asyncio.Event()
        self._progress.since = lambda: loop.time() - start_s
        self._phase("load")
        watches = self._nemesis.watch(), self._probes.run(), self._problems.run()
        async with self._beside(self._follow_leader(), *watches):
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._load.run(over), name="load")
                await self._plan.workload.warm_up()
                tasks.create_task(self._nemesis.run(self._plan.time_limit_s, over), name="nemesis")
                await self._until_over()
                over.set()
            self._phase("heal")
            await self._nemesis.heal()

    async def _until_over(self) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._plan.time_limit_s):
                await self._interrupt.event.wait()

    async def _finish(self) -> bool:
        """Wait until the healed cluster is ready, then invoke the final operations.

        Returns:
            False if it did not get ready, or after a signal.
        """
        if not await self._ready() or self._interrupt.event.is_set():
            return False
        self._phase("final")
        await self._unless_interrupted(self._load.finish(self._recorder.process_max + 1))
        await self._unless_interrupted(self._problems.until_empty())
        return not self._interrupt.event.is_set()

    async def _ready(self) -> bool:
        """Wait until every server and agent works; return False after `READY_S_MAX` or a signal."""
        loop = asyncio.get_running_loop()
        start_s = loop.time()
        hosts = [*self._environment.servers, *self._environment.agents]
        while not self._interrupt.event.is_set():
            found = await asyncio.gather(*(trouble(self._client, host) for host in hosts))
            why = {host.name: text for host, text in zip(hosts, found, strict=True) if text}
            waited_s = round(loop.time() - start_s, 3)
            if not why:
                self._recorder.note("ready", {"after_s": waited_s})
                return True
            if waited_s > READY_S_MAX:
                self._recorder.note(
                    "not-ready", {"waited_s": waited_s, "missing": [*why], "why": why}
                )
                break
            hosts = [host for host in hosts if host.name in why]
            await asyncio.sleep(_READY_POLL_S)
        return False

    def _phase(self, name: str) -> None:
        self._progress.phase = name
        self._recorder.note("phase", name)

    def _interrupted(self, name: str) -> None:
        self._recorder.note("interrupted", {"signal": name})
        self._progress.say(f"{name}: ending in order (again: at once)", style="yellow")

    async def _follow_leader(self) -> None:
        while True:
            leader = await self._environment.leader(timeout_s=1.0)
            self._progress.leader = leader.name if leader is not None else "none"
            await asyncio.sleep(_LEADER_POLL_S)

    async def _unless_interrupted(self, work: Coroutine[Any, Any, bool]) -> bool:
        """Return the result of `work`; cancel it and return False when a signal comes first."""
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(work)
            guard = tasks.create_task(self._cancel_when_interrupted(task))
            await asyncio.wait({task})
            guard.cancel()
        return not task.cancelled() and task.result()

    async def _cancel_when_interrupted(self, task: asyncio.Task[bool]) -> None:
        await self._interrupt.event.wait()
        task.cancel()

    @contextlib.asynccontextmanager
    async def _beside(self, *work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
        """Run coroutines while the block runs; cancel them after it."""
        async with asyncio.TaskGroup() as tasks:
            started = [tasks.create_task(one) for one in work]
            try:
                yield
            finally:
                for task in started:
                    task.cancel()
