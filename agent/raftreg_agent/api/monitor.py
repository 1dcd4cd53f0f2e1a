"""`/v1/agent/monitor`: streams of this process's log to clients.

A stream is a handler of the standard library's root logger, which receives every line, also those
of structlog. Lines wait in a bounded queue for each client. If it is full, lines are dropped, and
the stream states their number. Writing a log line never waits for a client.
"""

import asyncio
import json  # noqa: TID253 - msgspec refuses lone surrogates, which log fields may have
import logging
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any

from raftreg.errors import InvalidRequest
from raftreg.http.access.redaction import HIDDEN, is_secret, traceback_text, without_secrets
from raftreg.http.error_responses import TooManyWatches
from raftreg.http.request_log import level_changed

LINES_MAX = 1024
LINE_CHARS_MAX = 16 * 1024
STREAMS_MAX = 16

#: Consul's names of levels (https://developer.hashicorp.com/consul/api-docs/agent#stream-logs).
_LEVELS = {
    "trace": logging.DEBUG,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "warning": logging.WARNING,
    "err": logging.ERROR,
    "error": logging.ERROR,
}
_SHOWN = {"WARNING": "WARN", "CRITICAL": "ERROR"}
#: Fields that structlog adds to an event.
_OWN_FIELDS = frozenset({"event", "level", "logger", "time", "timestamp", "exception"})

Render = Callable[[logging.LogRecord], str]


def level_of(name: str) -> int:
    """Return the standard library's number of a level; "" is info.

    Raises:
        InvalidRequest: There is no such level.
    """
    try:
        return _LEVELS[name.lower() or "info"]
    except KeyError:
        raise InvalidRequest(f"Unknown log level: {name[:32]}") from None


class LogStream(logging.Handler):
    """The log lines for one client.

    Args:
        level: Lowest level to include.
        render: Formats a record.
        loop: Event loop of the client's handler; records come from any thread.
        lines_max: Largest number of waiting lines.
    """

    def __init__(
        self, level: int, render: Render, loop: asyncio.AbstractEventLoop, lines_max: int
    ) -> None:
        super().__init__(level)
        self._render = render
        self._loop = loop
        self._lines_max = lines_max
        self._lines: deque[str] = deque()
        self._dropped = 0
        self._guard = threading.Lock()
        self._ready = asyncio.Event()
        self._closed = False

    def emit(self, record: logging.LogRecord) -> None:
        """Add a record, from any thread. Never raises, never waits."""
        try:
            line = without_secrets(self._render(record))[:LINE_CHARS_MAX]
            with self._guard:
                if len(self._lines) >= self._lines_max:
                    self._dropped += 1
                    return
                self._lines.append(line)
            self._loop.call_soon_threadsafe(self._ready.set)
        except Exception:  # noqa: BLE001 - logging must not fail, as with the standard handlers
            self.handleError(record)

    def end(self) -> None:
        """End the stream after the waiting lines."""
        self._closed = True
        self._ready.set()

    async def batches(self) -> AsyncIterator[bytes]:
        """Yield the lines since the last batch, until `end`."""
        while True:
            await self._ready.wait()
            self._ready.clear()
            lines, dropped = self._take()
            if dropped:
                lines.append(f"[{dropped} lines were dropped: this client reads too slowly]")
            if lines:
                yield ("\n".join(lines) + "\n").encode("utf-8", "replace")
            if self._closed:
                return

    def _take(self) -> tuple[list[str], int]:
        with self._guard:
            lines, dropped = list(self._lines), self._dropped
            self._lines.clear()
            self._dropped = 0
        return lines, dropped


class LogStreams:
    """The log streams of one agent.

    While a stream includes a lower level than the process logs, the root logger passes more
    records. The process's own output keeps its level (`raftreg_cli.processes.logs` sets it on its
    handler too).

    Args:
        lines_max: Largest number of waiting lines for one client.
        streams_max: Largest number of clients at once.
    """

    def __init__(self, lines_max: int = LINES_MAX, streams_max: int = STREAMS_MAX) -> None:
        self._lines_max = lines_max
        self._streams_max = streams_max
        self._streams: set[LogStream] = set()
        self._level_before = logging.NOTSET

    @contextmanager
    def stream(self, level: int, render: Render) -> Iterator[LogStream]:
        """Stream the log while the block runs.

        Raises:
            TooManyWatches: There are too many streams already.
        """
        if len(self._streams) >= self._streams_max:
            raise TooManyWatches(
                f"{len(self._streams)} clients follow the log of this agent already"
            )
        root = logging.getLogger()
        stream = LogStream(level, render, asyncio.get_running_loop(), self._lines_max)
        if not self._streams:
            self._level_before = root.level
        self._streams.add(stream)
        root.addHandler(stream)
        self._set_level(root)
        try:
            yield stream
        finally:
            root.removeHandler(stream)
            self._streams.discard(stream)
            self._set_level(root)

    def close(self) -> None:
        """End all streams, as the agent stops."""
        for stream in self._streams:
            stream.end()

    def _set_level(self, root: logging.Logger) -> None:
        root.setLevel(min([self._level_before, *(stream.level for stream in self._streams)]))
        level_changed()


def as_text(record: logging.LogRecord) -> str:
    """Format a record like Consul's agents: time, level, logger, message and fields."""
    message, fields = _parts(record)
    level = f"[{_SHOWN.get(record.levelname, record.levelname)}]"
    shown = "".join(f" {name}={_plain(value)}" for name, value in fields.items())
    colon = ":" if shown else ""
    return f"{_time(record)} {level:<7} {record.name}: {message}{colon}{shown}"


def as_json(record: logging.LogRecord) -> str:
    """Format a record as a JSON object, with the field names of Consul's JSON log."""
    message, fields = _parts(record)
    head = {
        "@level": _SHOWN.get(record.levelname, record.levelname).lower(),
        "@message": message,
        "@module": record.name,
        "@timestamp": _time(record),
    }
    return json.dumps(head | fields, default=str, ensure_ascii=False)


def _parts(record: logging.LogRecord) -> tuple[str, dict[str, Any]]:
    """Return message and fields of a record, from structlog or the standard library."""
    if not isinstance(record.msg, dict):
        return record.getMessage(), _trace(record)
    event = record.msg
    fields = {
        name: HIDDEN if is_secret(name) else value
        for name, value in event.items()
        if name not in _OWN_FIELDS and not name.startswith("_")
    }
    if "exception" in event:
        fields["exception"] = event["exception"]
    return str(event.get("event", "")), fields


def _trace(record: logging.LogRecord) -> dict[str, Any]:
    if not record.exc_info:
        return {}
    return {"exception": traceback_text(record.exc_info[1])}


def _time(record: logging.LogRecord) -> str:
    moment = datetime.fromtimestamp(record.created, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _plain(value: object) -> str:
    """Format the value of a field. A text with spaces or line breaks is quoted."""
    text = str(value)
    return json.dumps(text, ensure_ascii=False) if not text.isprintable() or " " in text else text
