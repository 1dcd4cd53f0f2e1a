"""Load of the harness in a simulated process: the same workers, with an in-memory history."""

import asyncio
from collections import Counter
from typing import Any

from jepsen_like.history import NEMESIS, Event, Type
from jepsen_like.load import Load
from jepsen_like.recorder import Recorder
from jepsen_like.workloads.base import Workload
from tests.sim.whole.client import SimClient
from tests.sim.whole.world import WholeWorld


class MemoryRecorder(Recorder):
    """Keeps the history in memory, in simulated time.

    Attributes:
        events: The history.
    """

    def __init__(self, world: WholeWorld) -> None:
        # Not `super().__init__`: that is all about the file.
        self.events: list[Event] = []
        self.counts: Counter[Type] = Counter()
        self._world = world

    def add(
        self,
        process: int,
        kind: Type,
        f: str,
        *,
        key: str | None = None,
        value: Any = None,
        node: str | None = None,
        raft_index: int | None = None,
        error: str | None = None,
    ) -> Event:
        """See `Recorder.add`."""
        elapsed_s = self._world.timeline.now - self._world.began
        event = Event(
            index=len(self.events),
            time_ns=int(elapsed_s * 1e9),
            process=process,
            type=kind,
            f=f,
            key=key,
            value=value,
            node=node,
            raft_index=raft_index,
            error=error,
        )
        self.events.append(event)
        if process != NEMESIS:
            self.counts[kind] += 1
        elif f == "broken":
            self._world.broken(f"the harness failed: {value}", None)
        return event

    def close(self) -> None:
        """Do nothing."""


class SimLoad:
    """Load of one run.

    Args:
        world: The simulated hosts.
        workload: The workload.
        concurrency, rate: See `Load`.
        token: Token of the clients; "": that of the operator.
    """

    def __init__(
        self,
        world: WholeWorld,
        workload: Workload,
        *,
        concurrency: int,
        rate: float,
        token: str = "",
    ) -> None:
        self._world = world
        self.recorder = MemoryRecorder(world)
        self.addresses = world.addresses()
        self._stop = asyncio.Event()
        self._concurrency = concurrency
        self._load = Load(
            workload=workload,
            client=SimClient(
                self.addresses,
                lambda: world.timeline.now,
                world.witness.leases.answered,
                token or world.operator,
            ),
            servers=tuple(world.servers)[: world.size],
            agents=tuple(world.agents),
            recorder=self.recorder,
            seed=world.seed,
            concurrency=concurrency,
            rate=rate,
        )
        self._running: list[Any] = []

    def set_up(self) -> None:
        """Write the initial data of the workload."""
        done = self._world.spawn(self._load.setup)
        self._world.run_while(lambda: not done, "setting up the workload", 60.0)

    def begin(self) -> None:
        """Start the workers."""
        self._running = self._world.spawn(lambda: self._load.run(self._stop))

    def end(self) -> None:
        """Let the workers finish their current operation."""
        self._world.spawn(self._set_stop)
        self._world.run_while(lambda: not self._running, "the end of the load", 60.0)

    async def _set_stop(self) -> None:
        self._stop.set()

    def finish(self) -> bool:
        """Run the final operations; return False if one of them never succeeded."""
        last = max((event.process for event in self.recorder.events), default=0)
        done = self._world.spawn(lambda: self._load.finish(last + self._concurrency))
        self._world.run_while(lambda: not done, "final operations", 150.0)
        return bool(done[0])
