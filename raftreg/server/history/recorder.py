"""Passes applied commands and queries to the thread that owns the history's files.

The event loop only appends to a queue, and never waits for that thread. While the thread is slow or
can't write, commands wait there. A full queue is dropped, which leaves a gap in the spans of the
files. Erasures wait apart from that queue.
"""

import asyncio
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any, Final

import msgspec
import structlog

from raftreg.config.history import HistorySettings
from raftreg.core.changes import Replaced
from raftreg.core.history.erasures import Backlog
from raftreg.core.history.origin import origin_of
from raftreg.core.history.records import Part
from raftreg.core.history.spans import Span
from raftreg.errors import Gone, RaftregError
from raftreg.runtime.clock import Clock
from raftreg.runtime.slices import Busy
from raftreg.server.history.file import WITHHELD
from raftreg.server.history.folder import BYTES_DEFAULT, Captured, Folder
from raftreg.server.machine import RegistryMachine

COMMIT_EVERY_S: Final = 0.2
#: Replaced rows do not count: the state held them before, or a command in the queue wrote them.
QUEUE_BYTES_MAX: Final = 32 << 20
QUERIES_MAX: Final = 8
QUERY_S: Final = 2.0
#: A failed query is reported for this long: other queries may succeed without reading its records.
FAILED_QUERY_S: Final = 600.0
_COMMAND_BYTES: Final = 512
#: An idle thread still measures the disk, and shows that it is not stuck.
_IDLE_S: Final = 1.0
_STUCK_S: Final = 10.0
_OFF: Final = "history is off: see the setting history.bytes_max"
_NO_ROOM: Final = "the disk has no room for the history: free space, or lower history.bytes_max"

_log = structlog.get_logger(__name__)


class Coverage(msgspec.Struct, frozen=True):
    """State of the files.

    Attributes:
        index: Commands up to this index are recorded, or lie in a gap.
        begin_ms: Time from which all parts have records; 0: unknown.
        end_ms: Time of the last command that is recorded and applied; 0: unknown.
        bytes_max: Limit of the files; 0: the history is off.
        problem: Reason for which nothing is recorded; "" if all is well, or the history is off.
        read_problem: Reason for which some queries fail; "" for none.
    """

    index: int = 0
    begin_ms: int = 0
    end_ms: int = 0
    gaps: Sequence[tuple[Part, Span]] = ()
    size_bytes: int = 0
    bytes_max: int = 0
    problem: str = ""
    read_problem: str = ""

    @property
    def failure(self) -> str:
        """The worse of the two problems; "" for none."""
        return self.problem or self.read_problem


class Recorder:
    """Records what a machine applies, and runs queries of the records.

    Args:
        directory: Directory of the files, whose parent exists; None for no history.
    """

    def __init__(
        self,
        directory: Path | None,
        settings: HistorySettings,
        machine: RegistryMachine,
        clock: Clock,
    ) -> None:
        self.is_on = directory is not None and settings.bytes_max != 0
        self._directory, self._settings = directory, settings
        self._machine, self._clock = machine, clock
        self._lock = threading.Lock()
        self._queue: list[Captured] = []
        self._queued_bytes = self._floor = self._index = self._needed_index = 0
        self._has_work = threading.Event()
        self._backlog = Backlog()
        self._failed_query, self._failed_s = "", 0.0
        self._refusal = ""
        self._cluster_ms: Callable[[], int] = int
        self._jobs: SimpleQueue[tuple[Callable[[Folder], Any], Future[Any]] | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        bytes_max = (settings.bytes_max or BYTES_DEFAULT) if self.is_on else 0
        self._coverage, self._alive_s = Coverage(bytes_max=bytes_max), clock.monotonic()
        if self.is_on:
            machine.on_apply, machine.on_snapshot = self._capture, self._save_all
            machine.on_change(lambda _topics, _deltas, index: setattr(self, "_index", index))

    def start(self, owner: str, cluster_ms: Callable[[], int] = int) -> None:
        """Start the thread. A disk that hangs can't delay the exit.

        Args:
            owner: Id of the server.
            cluster_ms: Returns the cluster time, in that thread. Without it nothing expires.
        """
        self._cluster_ms = cluster_ms
        if self._directory is not None:
            folder = Folder(self._directory, self._settings, owner)
            self._thread = threading.Thread(None, self._work, "history", (folder,), daemon=True)
            self._thread.start()

    async def stop(self) -> None:
        """Write the last records, unless that takes long: the log's replay has them too."""
        if self._thread is not None:
            self._save_all()
            self._jobs.put(None)
            self._has_work.set()
            await asyncio.to_thread(self._thread.join, QUERY_S)

    def coverage(self) -> Coverage:
        """Return the state of the files, without waiting for them."""
        silent_s = self._clock.monotonic() - self._alive_s
        if self.is_on and silent_s > _STUCK_S:
            problem = f"the history has waited for its disk for {silent_s:.0f} s"
            return msgspec.structs.replace(self._coverage, problem=problem)
        return self._coverage

    async def run[T](self, query: Callable[[Folder], T]) -> T:
        """Run a query in the thread, after all commands that were applied before this call.

        Raises:
            Busy: Too many queries wait, this one took too long, or it has failed.
            Gone: The history is off, or its files can't be used.
        """
        if not self.is_on:
            raise Gone(_OFF)
        if self._jobs.qsize() >= QUERIES_MAX:
            raise Busy(f"{QUERIES_MAX} queries wait for the history already; retry later")
        result = Future[T]()
        self._jobs.put((query, result))
        self._has_work.set()
        try:
            async with asyncio.timeout(QUERY_S):
                return await asyncio.wrap_future(result)
        except TimeoutError:
            raise Busy(f"the history did not answer within {QUERY_S:g} s; retry later") from None

    def _capture(self, before: int, command: bytes, replaced: Sequence[Replaced]) -> None:
        state = self._machine.state
        if state.former.no_history and origin_of(command) is None:
            self._floor = state.index  # a stored log can begin with commands that have no actor
            return
        with self._lock:
            self._backlog.observe(state.history)
            if self._queued_bytes > QUEUE_BYTES_MAX:
                self._queue, self._queued_bytes = [], 0
            self._queued_bytes += len(command) + _COMMAND_BYTES
            self._queue.append((before, state.index, command, replaced, state.history.keeps_values))
        if not self._has_work.is_set():
            self._has_work.set()

    def _save_all(self) -> None:
        """Have all applied commands stored, since the log may not repeat them."""
        self._needed_index = self._machine.state.index
        self._has_work.set()

    # -- in the thread -------------------------------------------------------------------------

    def _work(self, folder: Folder) -> None:
        if not self.is_on:
            try:
                folder.limit_to_zero()
            except OSError as error:
                self._publish(folder, 0, _problem_of(error))
            return
        self._catch_up(folder)
        while True:
            if not self._queue and self._jobs.empty():
                self._has_work.wait(_IDLE_S)
            self._has_work.clear()
            try:
                job = self._jobs.get(timeout=COMMIT_EVERY_S if self._queue else 0)
            except Empty:
                self._catch_up(folder)
                continue
            self._catch_up(folder)
            if job is None:
                break
            if job[1].set_running_or_notify_cancel():
                self._answer(folder, *job)
        with suppress(Exception):
            folder.close()

    def _catch_up(self, folder: Folder) -> None:
        """Write the queue, and publish the coverage."""
        index = self._index
        with self._lock:
            state = self._machine.state
            applied = state.index - 1  # the event loop may be within the last command
            self._backlog.observe(state.history)
            rules, size_bytes = self._backlog.rules(), self._queued_bytes
            commands, self._queue, self._queued_bytes = self._queue, [], 0
        now_ms = int(self._clock.wall() * 1000)
        folder.ages.add([(max(index, commands[-1][1] if commands else 0), state.time_ms)])
        self._refusal, waits = _NO_ROOM, True
        try:
            folder.measure(state.size_bytes, now_ms)
            if folder.may_change:
                folder.prepare(rules, self._floor, applied, now_ms, self._cluster_ms())
                self._refusal = ""
            # An erasure that the log's replay has not reached may name these commands.
            if folder.may_grow and not folder.is_ahead:
                waits = False
                self._write(folder, commands)
        except Exception as error:  # noqa: BLE001 - nothing here may stop the server
            self._refusal = _close_after(folder, error)
            # Any other error of a write may be caused by a command, and would come again.
            waits = waits or isinstance(error, OSError) or hasattr(error, "sqlite_errorname")
        if waits:
            with self._lock:
                self._queue[:0] = commands
                self._queued_bytes += size_bytes
        self._publish(folder, index, self._refusal or ("" if folder.may_grow else _NO_ROOM))

    def _write(self, folder: Folder, commands: list[Captured]) -> None:
        folder.write(commands)
        folder.save_empty(self._needed_index)
        with self._lock:
            self._backlog.forget(folder.rules)

    def _publish(self, folder: Folder, index: int, problem: str) -> None:
        if problem and problem != self._coverage.problem:
            _log.warning("history_not_recorded", reason=problem)
        spans = [file.head.spans for file in folder.files.values() if file.head.spans]
        begin_ms = max((each[0].from_ms for each in spans), default=0)
        end_ms = max((each[-1].to_ms for each in spans if each[-1].last <= index), default=0)
        gaps = [(part, gap) for part, gap in folder.gaps(index) if gap.from_ms]
        sizes = folder.size_bytes, folder.bytes_max
        if self._clock.monotonic() - self._failed_s > FAILED_QUERY_S:
            self._failed_query = ""
        withholds = any(file.head.missed_index for file in folder.files.values())
        read_problem = WITHHELD if withholds else self._failed_query
        self._coverage = Coverage(index, begin_ms, end_ms, gaps, *sizes, problem, read_problem)
        self._alive_s = self._clock.monotonic()

    def _answer[T](self, folder: Folder, query: Callable[[Folder], T], result: Future[T]) -> None:
        if self._refusal:
            result.set_exception(Gone(self._refusal))
            return
        try:
            result.set_result(query(folder))
        except RaftregError as error:
            result.set_exception(error)
        except Exception as error:  # noqa: BLE001 - as above
            problem = _close_after(folder, error)
            if problem != self._failed_query:
                _log.warning("history_not_read", reason=problem)
            self._failed_query, self._failed_s = problem, self._clock.monotonic()
            self._coverage = msgspec.structs.replace(self._coverage, read_problem=problem)
            result.set_exception(Busy(f"{problem}; retry later"))


def _close_after(folder: Folder, error: Exception) -> str:
    """Close the files, so that the next attempt opens them anew. Return a text for operators."""
    with suppress(Exception):
        folder.close()
    return _problem_of(error)


def _problem_of(error: Exception) -> str:
    return f"the history's files can't be used: {str(error) or type(error).__name__}"
