"""Admission of requests on a server: what does not fit into a turn of the loop waits (ADR 29).

Each connection asks before it starts a request. A request that has waited too long is refused
unread, so it certainly had no effect. Requests that have started are never refused: they wait for
their next step in a `StepQueue`, and new ones trickle in meanwhile.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

import structlog
from aiohttp import web

from raftreg.http.middleware import RequestMeter
from raftreg.http.overload.signs import OverloadSigns
from raftreg.http.overload.turns import StepQueue, TurnBudget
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
LOGGED_EVERY_S: Final = 10.0
REASON: Final = "it gets more requests than it can answer"
#: Label of refusals in the metrics of requests.
ROUTE: Final = "overloaded"

#: Starts of the paths that keep hosts alive, and this server in service. They come first, and wait
#: as long as it takes.
_VITAL: Final = ("/v1/internal/renew", "/v1/internal/link", "/v1/status/ready")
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
    "/v1/internal/identity",
    f"/v1/internal/node-sync?{FAILURE}",
    "/v1/internal/view",
    "/v1/operator/autopilot/health",
    "/v1/operator/raft/",
    "/v1/session/renew/",
    "/v1/status/",
)
_NOT_ORDINARY: Final = (*_VITAL, *_URGENT)

Handler = Callable[[Any], Awaitable[web.StreamResponse]]

_log = structlog.get_logger("raftreg.http.admission")


class Waiting(Protocol):
    """A connection whose next request waits for admission."""

    def start_waiting(self) -> None:
        """Start the request."""
        ...

    def refuse_waiting(self) -> str:
        """Refuse the request, and return its method; "" if the client has gone."""
        ...


class Admission(TurnBudget):
    """Decides when requests start. `until_s` is the time up to which nobody has to ask.

    Args:
        now: Returns monotonic seconds.
        signs: Learns of refusals.
        meter: Counts refusals.

    Attributes:
        signs: See the argument.
        steps: Ordinary requests that have started, and wait for time to go on.
    """

    def __init__(self, now: Callable[[], float], signs: OverloadSigns, meter: RequestMeter) -> None:
        super().__init__(now)
        self.steps = StepQueue(now)
        self._urgent_steps = StepQueue(now)
        self.signs = signs
        self._meter = meter
        #: Vital, urgent and ordinary requests, each with `_waited_s` at its arrival.
        self._queues: tuple[deque[tuple[Waiting, float]], ...] = (deque(), deque(), deque())
        self._is_queueing = False
        self._waited_s = 0.0  # since the queues were empty
        self._turn_s = 0.0
        self._refused_total = 0
        self._logged_s = -math.inf

    def is_open(self) -> bool:
        """Return whether a request may start now."""
        return not self._is_queueing and not self.steps and self.has_time()

    def add(self, waiting: Waiting, target: str) -> None:
        """Queue a request, which is started or refused in a later turn of the loop."""
        rank = 2 - target.startswith(_NOT_ORDINARY) - target.startswith(_VITAL)
        if not self._is_queueing:
            self._is_queueing, self._waited_s, self._turn_s = True, 0.0, self._now()
            asyncio.get_running_loop().call_soon(self._run)
        self._queues[rank].append((waiting, self._waited_s))

    def paced(self, handler: Handler) -> Handler:
        """Return a handler of the framework whose steps wait for time."""

        def handle(request: web.BaseRequest) -> Awaitable[web.StreamResponse]:
            is_urgent = request.raw_path.startswith(_NOT_ORDINARY)
            return (self._urgent_steps if is_urgent else self.steps).paced(handler(request))

        return handle

    def refuse_all(self) -> None:
        """Refuse all requests that wait."""
        for queue in self._queues:
            while queue:
                queue.popleft()[0].refuse_waiting()

    def _run(self) -> None:
        """Refuse the requests that are overdue, and start others for the time of this turn."""
        now_s = self._now()
        self._waited_s += min(now_s - self._turn_s, TURN_S_MAX)
        self._turn_s = now_s
        vital, urgent, ordinary = self._queues
        try:
            for queue in self._queues:
                self._refuse_overdue(queue, math.inf if queue is vital else WAIT_S)
            self._start(vital)
            self._start(urgent, only_one=bool(self._urgent_steps))
            self._start(ordinary, only_one=bool(self.steps))
        finally:
            self._is_queueing = any(self._queues)
            if self._is_queueing:
                self.until_s = -math.inf  # so that no request overtakes the queues
                asyncio.get_running_loop().call_soon(self._run)

    def _start(self, queue: deque[tuple[Waiting, float]], *, only_one: bool = False) -> None:
        """Start requests while there is time, and at least one."""
        while queue:
            queue.popleft()[0].start_waiting()
            if only_one or not self.has_time():
                return

    def _refuse_overdue(self, queue: deque[tuple[Waiting, float]], wait_s: float) -> None:
        due_s = self._waited_s - wait_s if self._waited_s >= BURST_S else -math.inf
        refused = 0
        while len(queue) > WAITING_MAX or (
            len(queue) > WAITING_KEPT and queue[0][1] <= due_s and refused < REFUSED_PER_TURN_MAX
        ):
            refused += 1
            if method := queue.popleft()[0].refuse_waiting():
                self._meter.observe(ROUTE, method, 429, 0.0)
        if not refused:
            return
        self.signs.report(REASON)
        self._refused_total += refused
        if self._turn_s - self._logged_s >= LOGGED_EVERY_S:
            self._logged_s = self._turn_s
            _log.warning("requests_refused", reason=REASON, refused_total=self._refused_total)
