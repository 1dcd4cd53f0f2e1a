"""Linearizable reads in batches: one confirmation of the state serves many requests.

Requests that arrive during a confirmation share the next one (Raft dissertation, section 6.4,
describes the same for the leader's heartbeat rounds).
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol

import structlog

from raftreg.errors import RaftregError
from raftreg.http.fastpath.router import Caller
from raftreg.listening.turns import StepQueue

#: Starts a coroutine in the task group of the application.
Spawn = Callable[[Coroutine[Any, Any, None]], object]

_log = structlog.get_logger(__name__)


class Confirmed(Protocol):
    """A route whose answer must include all writes acknowledged before the request."""

    def confirmed(self, caller: Caller, error: RaftregError | None) -> None:
        """Answer the caller, now that the confirmation has ended.

        Args:
            caller: The one passed to `join`.
            error: The reason why the state could not be confirmed; None after a success.
        """
        ...


class ReadGate:
    """Queue of reads that wait for a confirmation of the state.

    A batch is closed *before* its confirmation starts, so the read index is never older than any
    request in the batch.

    Args:
        confirm: Returns when the state is at least as new as at the call, else raises RaftregError.
        spawn: Starts a coroutine in the task group of the application.
        every_s: Shortest time between two confirmations, on average over a second.
        steps: Gives time to answer a batch; None answers it at once.
        on_answered: Called after each batch.
    """

    def __init__(
        self,
        confirm: Callable[[], Awaitable[object]],
        spawn: Spawn,
        every_s: float = 0.0,
        steps: StepQueue | None = None,
        on_answered: Callable[[], None] = lambda: None,
    ) -> None:
        self._confirm = confirm
        self._spawn = spawn
        self._every_s = every_s
        self._next_s = -math.inf
        self._steps = steps
        self._on_answered = on_answered
        self._waiting: list[tuple[Confirmed, Caller]] = []
        self._running = False

    def join(self, route: Confirmed, caller: Caller) -> None:
        """Add a read to the next batch. `route.confirmed(caller, …)` is called once, later."""
        self._waiting.append((route, caller))
        if not self._running:
            self._running = True
            # Not at once, so that requests which the event loop reads in this turn can join.
            asyncio.get_running_loop().call_soon(self._start)

    def _start(self) -> None:
        self._spawn(self._run())

    async def _run(self) -> None:
        """Confirm one batch after the other, until no request waits."""
        try:
            while self._waiting:
                if self._every_s:
                    await self._pace()
                await self._confirm_batch()
                self._on_answered()
        finally:
            self._running = False

    async def _pace(self) -> None:
        """Wait until the next confirmation may start."""
        now_s = asyncio.get_running_loop().time()
        self._next_s = max(self._next_s, now_s - 1.0) + self._every_s
        if self._next_s > now_s:
            await asyncio.sleep(self._next_s - now_s)

    async def _confirm_batch(self) -> None:
        """Confirm the state for all requests that wait now, and answer them.

        An unexpected exception closes their connections instead.
        """
        batch, self._waiting = self._waiting, []
        failure: RaftregError | None = None
        try:
            await self._confirm()
        except RaftregError as error:
            failure = error
        except Exception:  # noqa: BLE001 - must not end the process; logged in full
            _log.exception("fast_path_failed")
            for _, caller in batch:
                caller.abort()
            return
        steps = self._steps
        for route, caller in batch:
            if steps is not None and not steps.has_time():
                await steps.wait()
            try:
                route.confirmed(caller, failure)
            except Exception:  # noqa: BLE001 - the other callers still get their answers
                _log.exception("fast_path_failed")
                caller.abort()
