"""Access log: one line of JSON per call, written by a separate thread.

Lines are encoded and written in batches, so that neither a full disk nor an unread pipe can block
the event loop. If the thread can't keep up, lines are dropped and counted. The file is opened for
each batch, so log rotation needs no signal.
"""

import asyncio
import os
import queue
import sys
import threading
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from raftreg.dataplane.log import get_logger
from raftreg.dataplane.observe import Exchange
from raftreg.http.access.redaction import without_credentials

#: Limit on calls that wait to be written.
WAITING_MAX: Final = 20_000
BATCH_EVERY_S: Final = 0.2
#: Time limit for the last lines when the process ends.
CLOSE_S: Final = 1.0
TARGET_CHARS_MAX: Final = 4096

_log = get_logger(__name__)
_encode = msgspec.json.Encoder().encode


class Line(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Line of the access log. Fields that are "" or 0 are omitted, except `status`.

    Attributes:
        time: Start of the call, in UTC.
        direction: "outbound" or "inbound".
        source, destination: Calling and called service.
        peer: IP address of the client.
        method, path: As they were sent, without credentials in the query.
        status: HTTP status that the client got; 0 for none.
        reason, detail: Reason for which the mesh answered itself.
        instance: Key of the instance that the last attempt was sent to.
        attempts: Number of requests that were sent.
        duration_ms: Time until the last byte.
        sent_bytes, received_bytes: Length of the response body and of the request body.
        trace_id: Trace id of the W3C trace context.
    """

    time: datetime
    direction: str
    source: str = ""
    destination: str
    peer: str = ""
    method: str = ""
    path: str = ""
    status: int
    reason: str = ""
    detail: str = ""
    instance: str = ""
    attempts: int = 0
    duration_ms: float
    sent_bytes: int = 0
    received_bytes: int = 0
    trace_id: str = ""


def line(exchange: Exchange) -> bytes:
    """Encode the line of a call, with its line break."""
    made = Line(
        time=datetime.fromtimestamp(exchange.began_unix_s, UTC),
        direction=exchange.direction,
        source=exchange.source,
        destination=exchange.upstream,
        peer=exchange.peer,
        method=exchange.method,
        path=_text(without_credentials(exchange.target)[:TARGET_CHARS_MAX]),
        status=exchange.status,
        reason=exchange.reason,
        detail=exchange.detail,
        instance=exchange.instance,
        attempts=exchange.attempts,
        duration_ms=round(exchange.duration_s * 1000, 3),
        sent_bytes=exchange.sent_bytes,
        received_bytes=exchange.received_bytes,
        trace_id=exchange.traceparent[3:35],
    )
    return _encode(made) + b"\n"


def _text(given: str) -> str:
    """Replace lone surrogates, which can't be encoded; a program may have sent them."""
    return given if given.isascii() else given.encode("utf-8", "replace").decode()


class _Batch(msgspec.Struct, frozen=True):
    destination: str
    exchanges: list[Exchange]


class AccessLog:
    """Access log; to be used in the thread of the event loop.

    Args:
        destination: "stdout", "stderr", or the path of a file.

    Attributes:
        destination: Destination of the next lines; may be changed at any time.
        dropped: Number of lines that were not written.
    """

    def __init__(self, destination: str = "stdout") -> None:
        self.destination = destination
        self.dropped = 0
        self._waiting: list[Exchange] = []
        self._batches: queue.SimpleQueue[_Batch | None] = queue.SimpleQueue()
        self._failing = False
        self._thread: threading.Thread | None = None

    def add(self, exchange: Exchange) -> None:
        """Add a finished call; drop it if too many wait."""
        waiting = self._waiting
        if not waiting:
            asyncio.get_running_loop().call_later(BATCH_EVERY_S, self._flush)
        elif len(waiting) >= WAITING_MAX:
            self.dropped += 1
            return
        waiting.append(exchange)

    async def close(self) -> None:
        """Write the remaining lines, for at most `CLOSE_S`."""
        if self._thread is None and not self._waiting:
            return
        thread = self._started()
        if self._waiting:
            self._batches.put(_Batch(self.destination, self._waiting))
            self._waiting = []
        self._batches.put(None)
        await asyncio.to_thread(thread.join, CLOSE_S)

    def _flush(self) -> None:
        """Give the waiting calls to the thread, unless it still has a batch to write."""
        self._started()
        if not self._waiting:
            return
        if not self._batches.empty():
            asyncio.get_running_loop().call_later(BATCH_EVERY_S, self._flush)
            return
        self._batches.put(_Batch(self.destination, self._waiting))
        self._waiting = []

    def _started(self) -> threading.Thread:
        if self._thread is None:
            # A daemon thread: an unread pipe must not keep the process alive.
            self._thread = threading.Thread(target=self._write_all, name="access log", daemon=True)
            self._thread.start()
        return self._thread

    # -- run by the thread -----------------------------------------------------------------------

    def _write_all(self) -> None:
        """Write batches until one is None. Runs in the thread.

        Lines that can't be written are counted in `dropped`; only the first of several failures in
        a row is logged.
        """
        while (batch := self._batches.get()) is not None:
            try:
                _write(batch)
            except (OSError, ValueError) as error:
                self.dropped += len(batch.exchanges)
                if not self._failing:
                    _log.warning(
                        "access_log_not_written", place=batch.destination, reason=str(error)
                    )
                self._failing = True
            else:
                self._failing = False


def _write(batch: _Batch) -> None:
    data = b"".join(line(exchange) for exchange in batch.exchanges)
    if batch.destination in ("stdout", "stderr"):
        _write_to((sys.stdout if batch.destination == "stdout" else sys.stderr).fileno(), data)
        return
    file = os.open(
        Path(batch.destination), os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o640
    )
    try:
        _write_to(file, data)
    finally:
        os.close(file)


def _write_to(file: int, data: bytes) -> None:
    while data:
        data = data[os.write(file, data) :]
