"""Writes the history during the run; events are buffered for at most a tenth of a second.

If the harness is killed, the file lacks only the last events; its lines are whole and in order.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from jepsen_like.history import NEMESIS, Event, Type, encode

FLUSH_S: Final = 0.1
_BUFFER_BYTES: Final = 1 << 20


class Recorder:
    """The only writer of a history. Events are in the order of the calls.

    Args:
        path: The file; it must not exist.
        now_ns: Monotonic time since the run began, in nanoseconds.
    """

    def __init__(self, path: Path, now_ns: Callable[[], int]) -> None:
        self.now_ns = now_ns
        self.counts: Counter[Type] = Counter()  #: events of clients by type
        self._file = path.open("xb", buffering=_BUFFER_BYTES)
        self.process_max = NEMESIS  #: the highest process number so far
        self._index = 0
        self._last_ns = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def add(
        self,
        process: int,
        kind: Type,
        f: str,
        *,
        key: str | None = None,
        value: Any = None,
        node: str | None = None,
        raft_index: int | None = None,
        error: str | None = None,
    ) -> Event:
        """Record an event with the current time.

        Args:
            process: The logical process, or `NEMESIS`.
            kind: Invocation, or outcome of the completion.
            f: Name of the operation.
            key: Object of the operation.
            value: Argument or result; it must be JSON.
            node: Server or agent that got the request.
            raft_index: The registry's index in the response.
            error: Reason for an outcome other than OK.
        """
        # Times never go back, so that checkers can rely on their order.
        self._last_ns = max(self._last_ns, self.now_ns())
        event = Event(
            index=self._index,
            time_ns=self._last_ns,
            process=process,
            type=kind,
            f=f,
            key=key,
            value=value,
            node=node,
            raft_index=raft_index,
            error=error,
        )
        self._file.write(encode(event))
        self._index += 1
        if process != NEMESIS:
            self.counts[kind] += 1
            self.process_max = max(self.process_max, process)
        return event

    def note(self, f: str, value: Any = None, error: str | None = None) -> Event:
        """Record an event of the nemesis or the runner, of type INFO."""
        return self.add(NEMESIS, Type.INFO, f, value=value, error=error)

    def flush(self) -> None:
        """Hand the buffer to the operating system."""
        self._file.flush()

    async def flush_often(self) -> None:
        """Flush every `FLUSH_S` until cancelled."""
        while True:
            await asyncio.sleep(FLUSH_S)
            self.flush()

    def close(self) -> None:
        """Write the rest of the buffer and close the file."""
        self._file.close()
