"""Admission of requests at an agent (ADR 29). Lease, checks and view need none."""

from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from typing import Any, ClassVar, Final

from raftreg.http.fastpath.connection import FRAMEWORK_S
from raftreg.http.middleware import RequestMeter
from raftreg.http.overload.admission import ORDINARY, Admission, Groups, Waiting
from raftreg.http.overload.kinds import Flow, Kind
from raftreg.http.overload.signs import OverloadSigns
from raftreg.listening.turns import StepQueue
from raftreg.problems import Problem
from raftreg.problems.work import Kind as WorkKind
from raftreg.problems.work import note
from raftreg.runtime.slices import SLICE_S

#: Longer than at a server: the client has no other agent to ask.
WAIT_S: Final = 5.0
#: Above this number of requests at servers, new ones take turns even if the agent has time.
FORWARDED_MAX: Final = 128
#: Requests of one flow that are in progress while others wait. More would only queue at the link
#: and at the server, in front of other flows. Large bodies always have the lower limit.
RUNNING_MIN: Final = 4
RUNNING_MAX: Final = 256
#: For all flows of a kind: one program may use many tokens.
KIND_RUNNING_MAX: Final = 2 * RUNNING_MAX
#: A request counts for at most this time, so that stalled ones keep nobody out.
RUNNING_S: Final = 3.0
#: A request that takes longer at a busy agent lowers the limit of its flow. Others raise it.
SLOW_S: Final = 0.1
#: A wait of this length is a sign of overload.
LONG_WAIT_S: Final = 0.5

#: The kind of the request that has started a task; None if it did not have to wait.
_kind: Final = ContextVar[Kind | None]("kind", default=None)
_OVERLOAD: Final = WorkKind(
    Problem(
        "agent_overloaded",
        "The agent is overloaded: {cause}.",
        "Find the program that sends the most requests (docs/operations/overload.md).",
        warning=True,
    )
)


class _Running:
    """The requests of a flow that are in progress, each with the time of its start."""

    def __init__(self, kind: Kind) -> None:
        self.started_s: dict[Waiting, float] = {}
        self.used_s = 0.0
        self._limit = RUNNING_MIN
        self._limit_max = RUNNING_MIN if kind.is_large else RUNNING_MAX

    @property
    def is_full(self) -> bool:
        return len(self.started_s) >= self._limit

    def update(self, now_s: float, *, is_busy: bool) -> None:
        """Forget the requests that have ended. Slow disks and lines alone lower no limit."""
        for waiting, started_s in list(self.started_s.items()):
            if now_s - started_s >= RUNNING_S or not waiting.is_answering():
                del self.started_s[waiting]
                step = -1 if is_busy and now_s - started_s > SLOW_S else 1
                self._limit = max(RUNNING_MIN, min(self._limit + step, self._limit_max))
                self.used_s = now_s


class AgentAdmission(Admission):
    """All kinds have the same rank, and each flow has a limit for its requests in progress.

    Args:
        now, meter: See `Admission`.
        forwarded: Returns the number of requests that servers have to answer at once.
    """

    role: ClassVar[str] = "agent"

    def __init__(
        self, now: Callable[[], float], meter: RequestMeter, forwarded: Callable[[], int]
    ) -> None:
        super().__init__(now, OverloadSigns(now), meter)
        self._forwarded = forwarded
        self._running: dict[Flow, _Running] = {}
        self._updated_s = now()

    def is_open(self) -> bool:
        """Return whether a request may start now."""
        return self._forwarded() <= FORWARDED_MAX and super().is_open()

    def run_paced(self, work: Awaitable[None]) -> Coroutine[Any, Any, None]:
        """Return a task of the fast path, whose steps wait for time.

        Its start counts in this turn, as that of a handler does: a burst then takes turns.
        """
        self.until_s -= FRAMEWORK_S
        return self._paced(work)

    async def _paced(self, work: Awaitable[None]) -> None:
        await self.steps.paced(work, _kind.get())

    def look(self) -> None:
        """Note an overload. Call this every few seconds."""
        queue, reason = self._queues[ORDINARY], self.signs.reason
        if queue and self._waited_s - queue.oldest.arrived_s >= LONG_WAIT_S:
            subject = queue.oldest.flow.kind.subject
            reason = f"requests {subject and f'for /v1/{subject} '}wait for their turn"
        self._full()  # forgets the requests that have ended
        note("", reason, _OVERLOAD)

    def _rank(self, target: str) -> int:
        return ORDINARY

    def _wait_s(self) -> float:
        return WAIT_S

    def _full(self) -> Groups:
        now_s, by_kind = self._now(), Counter[Kind]()
        is_busy, self._updated_s = now_s - self._updated_s >= SLICE_S, now_s
        for flow, running in list(self._running.items()):
            running.update(now_s, is_busy=is_busy)
            by_kind[flow.kind] += len(running.started_s)
            if not running.started_s and now_s - running.used_s > SLOW_S:
                del self._running[flow]
        full: Groups = {flow for flow, running in self._running.items() if running.is_full}
        return full | {kind for kind, count in by_kind.items() if count >= KIND_RUNNING_MAX}

    def _start_one(self, waiting: Waiting, flow: Flow, steps: StepQueue | None) -> Groups:
        kind = flow.kind
        token = _kind.set(kind)
        try:
            waiting.start_waiting()
        finally:
            _kind.reset(token)
        full: Groups = {kind} if kind in self.steps else set()
        if not kind.waits and waiting.is_answering():
            running = self._running.setdefault(flow, _Running(kind))
            running.started_s[waiting] = self._turn_s
            if running.is_full:
                full.add(flow)
        return full
