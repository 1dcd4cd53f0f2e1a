"""Sends HTTP requests at a fixed rate, to measure latencies without a queue.

A request is sent at its time, whether or not the earlier ones were answered, and its latency counts
from this time. So the waiting time for a free connection is included (no coordinated omission,
https://www.scylladb.com/2021/04/22/on-coordinated-omission/).
"""

import contextlib
import select
import time
from collections import Counter, deque

from bench.generator import requests
from bench.generator.closed_loop import READ_BYTES, Connection, connect
from bench.generator.jobs import PacedJob, Tally, tally_of

ANSWER_S_MAX = 15.0


class _OpenLoop:
    """All connections of a job, and their counts."""

    def __init__(self, job: PacedJob) -> None:
        self._request = requests.get(job.address, job.path)
        self._period_s = 1 / job.per_s
        self._buffer = bytearray(READ_BYTES)
        made = [Connection(connect(job.address), iter(())) for _ in range(job.connections)]
        self._busy: dict[int, Connection] = {}
        self._idle = deque(made)
        self._due_s: deque[float] = deque()
        self.latencies_s: list[float] = []
        self.failures: Counter[str] = Counter()

    def run(self, count: int) -> None:
        """Send a number of requests, and wait until all are answered.

        Raises:
            ConnectionError: The server closed a connection.
            TimeoutError: There was no response for `ANSWER_S_MAX`.
        """
        next_s = time.perf_counter()
        while count or self._due_s or self._busy:
            now_s = time.perf_counter()
            if count and now_s >= next_s:
                self._due_s.append(next_s)
                next_s += self._period_s
                count -= 1
            while self._idle and self._due_s:
                self._send(self._idle.popleft(), self._due_s.popleft())
            self._read(max(0.0, next_s - time.perf_counter()) if count else ANSWER_S_MAX)

    def close(self) -> None:
        """Close all connections."""
        for connection in (*self._idle, *self._busy.values()):
            connection.sock.close()

    def _send(self, connection: Connection, due_s: float) -> None:
        connection.sent_at_s = due_s
        connection.sock.send(self._request)
        self._busy[connection.sock.fileno()] = connection

    def _read(self, wait_s: float) -> None:
        """Read responses for at most `wait_s`, and count the complete ones."""
        # select instead of epoll, whose timeouts are whole milliseconds.
        readable, _, _ = select.select(list(self._busy), [], [], wait_s)
        if not readable and wait_s == ANSWER_S_MAX:
            raise TimeoutError(f"{len(self._busy)} requests were never answered")
        for handle in readable:
            connection = self._busy[handle]
            count = connection.sock.recv_into(self._buffer)
            if not count:
                raise ConnectionError("the server closed a connection")
            if connection.take(self._buffer, count):
                self._count(self._busy.pop(handle))

    def _count(self, connection: Connection) -> None:
        """Count a response. Its connection can send the next request."""
        if connection.status == b"200":
            self.latencies_s.append(time.perf_counter() - connection.sent_at_s)
        else:
            self.failures[connection.status.decode("latin-1")] += 1
        self._idle.append(connection)


def run(job: PacedJob) -> Tally:
    """Send the requests of a job; see the module.

    Raises:
        OSError: A connection failed.
        TimeoutError: There was no response for `ANSWER_S_MAX`.
    """
    with contextlib.closing(_OpenLoop(job)) as loop:
        warmup = int(job.warmup_s * job.per_s)
        loop.run(warmup)
        loop.latencies_s.clear()
        began_s = time.perf_counter()
        loop.run(int(job.seconds * job.per_s))
        seconds = time.perf_counter() - began_s
    answers = len(loop.latencies_s) + warmup
    return tally_of(loop.latencies_s, dict(loop.failures), seconds, answers, time.process_time())
