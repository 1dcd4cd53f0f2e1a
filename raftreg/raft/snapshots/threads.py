"""Threads for the work on snapshots, which would block the event loop."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import structlog

from raftreg.raft.errors import CorruptSnapshot
from raftreg.runtime.clock import pause

log = structlog.get_logger(__name__)

#: Pause of the snapshot thread after each chunk, so that the event loop can run.
_PAUSE_S = 0.0005


class SnapshotThreads:
    """Threads that write, send and receive snapshots, side by side; implements `Worker`."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._wake = wake
        self._executor = ThreadPoolExecutor(3, "raftreg-snapshot")
        self._is_stopped = False

    def run(self, job: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        """See `Worker.run`."""
        future = self._loop.run_in_executor(self._executor, job)

        def ended(ran: asyncio.Future[None]) -> None:
            if not ran.cancelled() and not self._is_stopped:
                error = ran.exception()
                if isinstance(error, CorruptSnapshot):  # parts were lost; the leader sends it again
                    log.warning("received_snapshot_discarded", file=error.file)
                elif error is not None:
                    log.error("snapshot_failed", error=str(error))
                done(error)
                self._wake()

        future.add_done_callback(ended)

    def pause(self) -> None:
        """See `Worker.pause`."""
        pause(_PAUSE_S)

    def stop(self) -> None:
        """Wait for the current jobs. Their results are dropped, since the log is closed next."""
        self._is_stopped = True
        self._executor.shutdown(wait=True, cancel_futures=True)
