"""Lets many waiting queries share one confirmation by the leader."""

import asyncio
from collections.abc import Awaitable, Callable

from raftreg.runtime.futures import outcome_of


class Coalescer:
    """Shares the runs of an action among its callers.

    A caller that comes during a run waits for the next one, together with all others that wait.
    `Responder` uses it for the confirmations by the leader.

    Args:
        action: The action; may raise.
    """

    def __init__(self, action: Callable[[], Awaitable[None]]) -> None:
        self._action = action
        self._running: asyncio.Future[None] | None = None

    async def join(self) -> None:
        """Wait for a run that began after this call.

        Raises:
            Exception: The error of the action; TimeoutError if the task that ran it was cancelled.
        """
        earlier = self._running
        if earlier is not None:
            await asyncio.wait([earlier])
        if self._running is not None and self._running is not earlier:
            await outcome_of(self._running)
        else:
            await self._run()

    async def _run(self) -> None:
        """Run the action, and pass its result or error to the callers that wait in `join`."""
        running = self._running = asyncio.get_running_loop().create_future()
        running.add_done_callback(_ignore_error)
        try:
            await self._action()
        except Exception as error:
            running.set_exception(error)
            raise
        else:
            running.set_result(None)
        finally:
            self._running = None
            if not running.done():
                running.set_exception(TimeoutError())


def _ignore_error(done: asyncio.Future[None]) -> None:
    """Read the exception, or asyncio logs it when no other caller waited."""
    done.exception()
