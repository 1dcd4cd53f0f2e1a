"""Programs that take a lock or permit by `raftreg.client`, judged by what they believe."""

import asyncio
from contextlib import suppress
from functools import partial

from raftreg.client.lock import BaseLock, LockOptions
from raftreg.errors import RaftregError
from raftreg.http.reads.source_age import LOST_S
from tests.sim.scheduler import Violation
from tests.sim.states import Rare
from tests.sim.whole.process import Process
from tests.sim.whole.scene import Scene

_GRACE_S = 1.0


class Holders:
    """One contender at each of four hosts, for a lock or for a semaphore of two.

    Attributes:
        running: The hosts whose program runs, with its lock.
    """

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._limit = scene.rng.choice((1, 2))
        self._options = LockOptions(
            ttl_s=scene.rng.choice((6, 10)), lock_delay_s=1, grace_s=_GRACE_S
        )
        self._fencing_token = 0
        self.running: dict[Process, BaseLock] = {}

    def begin(self) -> None:
        """Start the programs, and wait until one of them runs."""
        for host in self._scene.rng.sample(self._scene.hosts[-4:], 4):
            self._scene.world.spawn(partial(self._contend, host))
        self._scene.world.run_while(lambda: not self.running, "the first lock")

    async def _contend(self, host: Process) -> None:
        async with self._scene.world.client(host) as client:
            while True:
                if self._limit == 1:
                    lock = client.lock("job", self._options)
                else:
                    lock = client.semaphore("jobs", self._limit, self._options)
                with suppress(RaftregError):
                    async with lock:
                        await self._run(host, lock)
                await asyncio.sleep(_GRACE_S + 0.5)

    async def _run(self, host: Process, lock: BaseLock) -> None:
        world = self._scene.world
        world.note(f"the program at {host.name} starts")
        self.running[host] = lock
        if len(self.running) > self._limit:
            names = [each.name for each in self.running]
            raise Violation(f"the programs at {names} run under a limit of {self._limit}")
        if self._limit == 1 and lock.fencing_token <= self._fencing_token:
            raise Violation(f"the fencing token at {host.name} has not grown")
        self._fencing_token = lock.fencing_token
        try:
            await asyncio.sleep(self._scene.rng.choice((1, 15, 30)))
        except asyncio.CancelledError:
            world.note(f"the program at {host.name} has lost its lock")
            if self._must_keep(host, lock):
                world.timeline.violate(f"the program at the working host {host.name} lost its lock")
            world.witness.reached(Rare.LOCK_LOST)
            world.timeline.call_later(_GRACE_S, lambda: self.running.pop(host))
            raise
        del self.running[host]

    def _must_keep(self, host: Process, lock: BaseLock) -> bool:
        """Return whether the loss of a lock is a violation now.

        A renewal from before the steady time may wait `LOST_S` at a failing server. Only a TTL
        below the default minimum of 10 s leaves it less time.
        """
        scene, renewal_s = self._scene, lock.timing.trust_s * 2 / 3
        excused_s = scene.slack_s + (renewal_s if renewal_s < LOST_S else 0)
        return scene.now > scene.steady_since + excused_s and host.name not in scene.impaired
