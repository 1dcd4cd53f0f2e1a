"""Admission of requests: what does not fit into a turn of the loop waits (ADR 29).

Each connection asks before it starts a request. A request that has waited too long is refused
unread, so it certainly had no effect. Requests that have started are never refused: they wait for
their next step in a `StepQueue`, and new ones trickle in meanwhile.

Waiting requests take turns by kind, then by flow, then by path.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, ClassVar, Final, Protocol

import structlog
from aiohttp import web

from raftreg.http.middleware import RequestMeter
from raftreg.http.overload.kinds import Flow, Kind, kind_of, sender_of, split_head
from raftreg.http.overload.signs import OverloadSigns
from raftreg.listening.fair_queue import FairQueue
from raftreg.listening.turns import LATE_S, StepQueue, TurnBudget
from raftreg.schema.catalog.node_sync import FAILURE

#: A request is refused after this wait, so that an agent gets the refusal before it gives up.
WAIT_S: Final = 0.5
#: Nothing is refused for its wait until the queue has not been empty for this long.
BURST_S: Final = 2.0
#: Up to this number of requests may wait for longer: few clients can't overload a server.
WAITING_KEPT: Final = 128
WAITING_MAX: Final = 50_000
#: A turn counts for no more than this as a wait. A process that was paused is not overloaded.
TURN_S_MAX: Final = 0.1
REFUSED_PER_TURN_MAX: Final = 500
#: Pause after a turn in which no kind had room for a request.
_FULL_S: Final = 0.001
LOGGED_EVERY_S: Final = 10.0
REASON: Final = "it gets more requests than it can answer"
#: Label of refusals in the metrics of requests.
ROUTE: Final = "overloaded"
#: Rank of the requests that come last.
ORDINARY: Final = 2

#: Starts of the paths that keep hosts alive, and this server in service. They come first, and wait
#: as long as it takes. All steps of a dial are among them: a refusal would waste its handshake.
_VITAL: Final = (
    "/v1/internal/identity",
    "/v1/internal/link",
    "/v1/internal/renew",
    "/v1/status/ready",
)
#: Those that come next: they keep sessions, checks and views alive, report a failure, or show
#: the overload. Other syncs are ordinary: those of a fleet that starts would crowd these out.
_URGENT: Final = (
    "/v1/agent/check/fail/",
    "/v1/agent/check/pass/",
    "/v1/agent/check/update/",
    "/v1/agent/check/warn/",
    "/v1/agent/host",
    "/v1/agent/metrics",
    "/v1/agent/problems",
    "/v1/agent/self",
    "/v1/internal/datacenter/feed",
    "/v1/internal/datacenter/poll",
    f"/v1/internal/node-sync?{FAILURE}",
    "/v1/internal/view",
    "/v1/operator/autopilot/health",
    "/v1/operator/raft/",
    "/v1/session/renew/",
    "/v1/status/",
)
_NOT_ORDINARY: Final = (*_VITAL, *_URGENT)
_ANY: Final = Flow()

Groups = set[Kind | Flow]
Handler = Callable[[Any], Awaitable[web.StreamResponse]]

_log = structlog.get_logger(__name__)


class Waiting(Protocol):
    """A connection whose next request waits for admission.

    Attributes:
        client: Its address.
        pressing_until_s: Set by the admission, for `Flow.is_pressing`.
    """

    client: str
    pressing_until_s: float

    def is_answering(self) -> bool:
        """Return whether a request has started, and has not ended."""
        ...

    def start_waiting(self) -> None:
        """Start the request."""
        ...

    def refuse_waiting(self) -> str:
        """Refuse the request, and return its method; "" if the client has gone."""
        ...


@dataclass(slots=True, eq=False)
class _Request:
    waiting: Waiting
    flow: Flow
    arrived_s: float  #: `Admission._waited_s` at that time


class Admission(TurnBudget):
    """Decides when a server's requests start. Up to the time `until_s` nobody has to ask.

    Args:
        now: Returns monotonic seconds.
        signs: Learns of refusals.
        meter: Counts refusals.

    Attributes:
        signs: See the argument.
        steps: Ordinary requests that have started, and wait for time to go on.
    """

    role: ClassVar[str] = "server"

    def __init__(self, now: Callable[[], float], signs: OverloadSigns, meter: RequestMeter) -> None:
        super().__init__(now)
        self.steps = StepQueue(now)
        self._urgent_steps = StepQueue(now)
        self.signs = signs
        self._meter = meter
        #: Vital, urgent and ordinary requests.
        self._queues = tuple(FairQueue[_Request]() for _ in range(3))
        self._is_queueing = False
        self._waited_s = 0.0  # since the queues were empty
        self._turn_s = 0.0
        self._refused_total = 0
        self._logged_s = -math.inf

    def is_open(self) -> bool:
        """Return whether a request may start now."""
        return not self._is_queueing and not self.steps and self.has_time()

    def add(self, waiting: Waiting, head: bytes, *, is_known: bool) -> None:
        """Queue a request, which is started or refused in a later turn; see `Flow.is_known`."""
        if not self._is_queueing:
            self._is_queueing, self._waited_s, self._turn_s = True, 0.0, self._now()
            asyncio.get_running_loop().call_soon(self._run)
        method, target, fields = split_head(head)
        rank = self._rank(target)
        if not rank:  # a fleet sends thousands in a second, and each host only one
            self._queues[0].add(_Request(waiting, _ANY, self._waited_s), (_ANY,))
            return
        kind, sender = kind_of(method, target, fields), sender_of(waiting.client, fields)
        flow = Flow(kind, sender, is_known, self._turn_s < waiting.pressing_until_s)
        path = (kind, flow, target.partition("?")[0])
        self._queues[rank].add(_Request(waiting, flow, self._waited_s), path)

    def paced(self, handler: Handler) -> Handler:
        """Return a handler of the framework whose steps wait for time."""

        def handle(request: web.BaseRequest) -> Awaitable[web.StreamResponse]:
            target = request.raw_path
            steps = self.steps if self._rank(target) == ORDINARY else self._urgent_steps
            kind = kind_of(request.method, target, request.headers.get("Accept", ""))
            return steps.paced(handler(request), kind)

        return handle

    def refuse_all(self) -> None:
        """Refuse all requests that wait."""
        for queue in self._queues:
            while queue:
                queue.remove(queue.oldest).waiting.refuse_waiting()

    def _rank(self, target: str) -> int:
        """Return the number of a request's queue."""
        return ORDINARY - target.startswith(_NOT_ORDINARY) - target.startswith(_VITAL)

    def _wait_s(self) -> float:
        """Return the wait after which a request is refused."""
        return WAIT_S

    def _full(self) -> Groups:
        """Return the groups of which no request may start in this turn."""
        return set()

    def _start_one(self, waiting: Waiting, flow: Flow, steps: StepQueue | None) -> Groups:
        """Start a request, and return the groups of which no more may start in this turn."""
        waiting.start_waiting()
        return {flow.kind} if steps else set()

    def _run(self) -> None:
        """Refuse the requests that are overdue, and start others for the time of this turn."""
        now_s = self._now()
        self._waited_s += min(now_s - self._turn_s, TURN_S_MAX)
        self._turn_s = now_s
        vital, urgent, ordinary = self._queues
        started = 0
        try:
            for queue in self._queues:
                self._refuse_overdue(queue, math.inf if queue is vital else self._wait_s())
            started += self._start(vital, None, set())
            started += self._start(urgent, self._urgent_steps, set())
            started += self._start(ordinary, self.steps, self._full())
        finally:
            self._is_queueing = any(self._queues)
            if self._is_queueing:
                self.until_s = -math.inf  # so that no request overtakes the queues
                loop = asyncio.get_running_loop()
                if started:
                    loop.call_soon(self._run)
                else:
                    loop.call_later(_FULL_S, self._run)

    def _start(self, queue: FairQueue[_Request], steps: StepQueue | None, full: Groups) -> int:
        """Start requests while there is time, and at least one. Return their number."""
        started = 0
        while queue and (not started or self.has_time()) and (request := queue.pop(full)):
            started += 1
            full |= self._start_one(self._end_wait(request), request.flow, steps)
        return started

    def _end_wait(self, request: _Request) -> Waiting:
        if (waited_s := self._waited_s - request.arrived_s) >= LATE_S:
            request.waiting.pressing_until_s = self._turn_s + waited_s
        return request.waiting

    def _refuse_overdue(self, queue: FairQueue[_Request], wait_s: float) -> None:
        due_s = self._waited_s - wait_s if self._waited_s >= BURST_S else -math.inf
        refused = 0
        while len(queue) > WAITING_MAX or (
            len(queue) > WAITING_KEPT
            and queue.oldest.arrived_s <= due_s
            and refused < REFUSED_PER_TURN_MAX
        ):
            refused += 1
            if method := self._end_wait(queue.remove(queue.oldest)).refuse_waiting():
                self._meter.observe(ROUTE, method, 429, 0.0)
        if not refused:
            return
        self.signs.report(REASON)
        self._refused_total += refused
        if self._turn_s - self._logged_s >= LOGGED_EVERY_S:
            self._logged_s = self._turn_s
            _log.warning("requests_refused", reason=REASON, refused_total=self._refused_total)
