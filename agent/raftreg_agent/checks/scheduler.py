"""Runs checks when they are due, a limited number at once, and ends the TTL of TTL checks."""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Mapping
from random import Random

import structlog

from raftreg.config.descriptors import descriptor_limit
from raftreg.model import Status
from raftreg.runtime.background import logged_errors
from raftreg.runtime.clock import Clock
from raftreg.runtime.tracebacks import forget_cancellation
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind, with_host
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import Runner, critical, reason
from raftreg_agent.checks.schedule import Schedule

#: Probes over the network that run at once. When what many services need hangs, their checks hang
#: until their timeout, and must not hold up those of other services.
IN_FLIGHT_MAX = 512
#: The same for programs on this host, which cost much more.
PROGRAMS_MAX = 64
PROGRAMS = frozenset({CheckKind.SCRIPT, CheckKind.DOCKER, CheckKind.OS_SERVICE})
#: The first probe starts within this time, at random. So the probes of a host are spread, and a new
#: service does not wait for a whole interval.
FIRST_WITHIN_S = 1.0
#: A program that has started is probed at this interval until it passes, for a limited time.
STARTING_INTERVAL_S = 0.5
STARTING_S_MAX = 120.0
#: Later probes start on a grid, since probes that share a wake-up need half of the CPU time.
GRID_STEP_S_MAX = 0.5
GRID_STEPS_PER_INTERVAL_MIN = 20

log = structlog.get_logger(__name__)


class CheckScheduler:
    """Starts probes and reports their results.

    Args:
        runners: A runner for each kind that is probed. TTL and alias checks have none.
        clock: Source of time.
        rng: Source of jitter.
        observed: Called with a check's id and the result of a probe.
        expired: Called with the id of a TTL check whose TTL may be over.
        aimed: Returns a check with the target of its next probe.
        in_flight_max: Largest number of probes over the network at once.
    """

    def __init__(
        self,
        runners: Mapping[CheckKind, Runner],
        clock: Clock,
        rng: Random,
        *,
        observed: Callable[[str, CheckResult], None],
        expired: Callable[[str], None],
        aimed: Callable[[CheckDefinition], CheckDefinition] = lambda check: check,
        in_flight_max: int = IN_FLIGHT_MAX,
    ) -> None:
        self._runners = runners
        self._clock = clock
        self._rng = rng
        self._observed = observed
        self._expired = expired
        self._aimed = aimed
        self._in_flight_max = min(in_flight_max, descriptor_limit() // 8)
        self._definitions: dict[str, CheckDefinition] = {}
        self._schedule = Schedule()
        self._starting_until_s: dict[str, float] = {}
        #: Ids of checks that are due, by whether they run a program.
        self._waiting: dict[bool, deque[str]] = {False: deque(), True: deque()}
        self._running: dict[str, asyncio.Task[None]] = {}
        self._programs: set[str] = set()  # those of `_running` that run a program
        self._tasks: asyncio.TaskGroup | None = None
        self._wake = asyncio.Event()
        self._next_s: float | None = None  # time at which the loop wakes up by itself
        self.probes_total = 0

    @property
    def running(self) -> int:
        """Number of probes in flight."""
        return len(self._running)

    def put(self, check: CheckDefinition) -> None:
        """Schedule a check. The same definition again does not move its next probe.

        A target without a host is on this host, as in Consul.
        """
        if check.kind in self._runners:
            check = with_host(check, "127.0.0.1")
            before = self._definitions.get(check.check_id)
            self._definitions[check.check_id] = check
            if before == check:
                return
            self.remove(check.check_id)
            self._definitions[check.check_id] = check
            within_s = min(check.interval_s, FIRST_WITHIN_S)
            self._set(check.check_id, self._clock.monotonic() + self._rng.uniform(0, within_s))
        else:
            self.remove(check.check_id)

    def hurry(self, check_id: str) -> None:
        """Probe now, and often until the first success. A running probe is dropped."""
        if (check := self._definitions.get(check_id)) is not None:
            self.remove(check_id)
            self._definitions[check_id] = check
            self._starting_until_s[check_id] = self._clock.monotonic() + STARTING_S_MAX
            self._set(check_id, self._clock.monotonic())

    def expect(self, check_id: str, deadline_s: float | None) -> None:
        """Set the end of a TTL check's TTL; None changes nothing."""
        if deadline_s is not None:
            self._set(check_id, deadline_s)

    def remove(self, check_id: str) -> None:
        """Remove a check and cancel its probe."""
        self._definitions.pop(check_id, None)
        self._starting_until_s.pop(check_id, None)
        self._schedule.remove(check_id)
        probe = self._running.pop(check_id, None)
        self._programs.discard(check_id)
        if probe is not None:
            probe.cancel()

    async def run(self, tasks: asyncio.TaskGroup) -> None:
        """Run checks until cancelled.

        Args:
            tasks: Owns the tasks of the probes.
        """
        self._tasks = tasks
        while True:
            self.step()
            self._wake.clear()
            due_s = self._next_s = self._schedule.next_due_s()
            wait_s = None if due_s is None else max(0.0, due_s - self._clock.monotonic())
            try:
                async with asyncio.timeout(wait_s):
                    await self._wake.wait()
            except TimeoutError:
                continue

    def step(self) -> None:
        """Start the probes that are due now, and report TTLs that are over."""
        for check_id in self._schedule.pop_due(self._clock.monotonic()):
            check = self._definitions.get(check_id)
            if check is not None:
                self._waiting[check.kind in PROGRAMS].append(check_id)
            else:
                with logged_errors("end of a TTL"):  # the other checks are off the schedule, too
                    self._expired(check_id)
        programs, others = self._waiting[True], self._waiting[False]
        while programs and len(self._programs) < PROGRAMS_MAX:
            self._start(programs.popleft())
        while others and self.running - len(self._programs) < self._in_flight_max:
            self._start(others.popleft())

    def _start(self, check_id: str) -> None:
        """Start the probe of a check that waited, unless it was removed or replaced meanwhile."""
        check = self._definitions.get(check_id)
        # A check that was removed or registered again while it waited has its own schedule now.
        if check is None or check_id in self._running or check_id in self._schedule:
            return
        if self._tasks is None:
            raise RuntimeError("probes run only within run()")
        probe = self._tasks.create_task(self._probe(check), name=f"check {check_id}")
        probe.add_done_callback(forget_cancellation)
        self._running[check_id] = probe
        if check.kind in PROGRAMS:
            self._programs.add(check_id)

    async def _probe(self, check: CheckDefinition) -> None:
        """Run a probe, report its result, and schedule the next one.

        The result is dropped if the check was removed or registered again meanwhile.
        """
        started_s = self._clock.monotonic()
        try:
            result = await self._runners[check.kind].run(self._aimed(check))
        except Exception as error:
            log.exception("check_runner_failed", check=check.check_id)
            result = critical(reason(error), check)
        if self._running.get(check.check_id) is not asyncio.current_task():
            return
        del self._running[check.check_id]
        self._programs.discard(check.check_id)
        self.probes_total += 1
        with logged_errors("result of a check"):
            self._observed(check.check_id, result)
        if check.check_id in self._definitions:
            now_s, interval_s = self._clock.monotonic(), check.interval_s
            if result.status is not Status.CRITICAL:
                self._starting_until_s.pop(check.check_id, None)
            elif now_s < self._starting_until_s.get(check.check_id, now_s):
                interval_s = min(interval_s, STARTING_INTERVAL_S)
            self._set(check.check_id, max(now_s, _next_start_s(started_s, interval_s)))
        self._wake.set()

    def _set(self, key: str, due_s: float) -> None:
        self._schedule.set(key, due_s)
        if self._next_s is None or due_s < self._next_s:
            self._wake.set()


def _next_start_s(started_s: float, interval_s: float) -> float:
    """Return the point of the grid that is nearest to one interval after a start.

    The step divides the interval, so a check that is on the grid keeps its exact interval.
    """
    step_s = interval_s / max(GRID_STEPS_PER_INTERVAL_MIN, math.ceil(interval_s / GRID_STEP_S_MAX))
    return round((started_s + interval_s) / step_s) * step_s if step_s else started_s
