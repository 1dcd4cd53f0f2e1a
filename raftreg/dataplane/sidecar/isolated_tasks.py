"""Tasks whose failure does not end the process.

A sidecar that crashes makes its service unreachable. So an unexpected exception is logged with its
traceback, and ends one connection only, or restarts one part after a second.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

from raftreg.dataplane.log import get_logger
from raftreg.problems.work import note

RESTART_S: Final = 1.0

_log = get_logger(__name__)


class IsolatedTaskGroup(asyncio.TaskGroup):
    """Task group in which an exception ends its own task only; the task then returns None."""

    def create_task[T](self, coro: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:
        """See `asyncio.TaskGroup.create_task`."""
        return super().create_task(_guarded(coro), **options)


async def always(work: Callable[[], Awaitable[None]]) -> None:
    """Run endless work, and restart it after an exception."""
    while True:
        try:
            await work()
        except Exception as error:  # noqa: BLE001 - see above
            _log.exception("fault", part=(part := getattr(work, "__qualname__", "")))
            note(f"The task {part}", type(error).__name__)
        await asyncio.sleep(RESTART_S)


async def _guarded[T](work: Coroutine[Any, Any, T]) -> T:
    try:
        return await work
    except Exception:  # noqa: BLE001 - see above
        _log.exception("fault", part=getattr(work, "__qualname__", ""))
        return None  # type: ignore[return-value]  # nobody uses it
