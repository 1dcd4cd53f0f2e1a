"""Sends HTTP requests in a closed loop, with raw sockets and epoll.

Each connection has one open request. The loop sends more than 100,000 requests per second from one
core; the scenario `generator` measures that with a server that has a fixed response.
"""

import contextlib
import math
import select
import socket
import time
from collections import Counter
from collections.abc import Iterator

import msgspec

from bench.generator import bursts, http_response, requests
from bench.generator.jobs import Job, Tally, tally_of

CONNECT_S_MAX = 10.0
DRAIN_S_MAX = 15.0
FILL_S_MAX = 600.0
READ_BYTES = 1 << 20
_POLL_S = 0.1


class Connection:
    """A connection with one open request.

    Args:
        sock: Connected socket.
        messages: Requests, in their order.
    """

    __slots__ = ("_left", "_tail", "messages", "sent_at_s", "sock", "status")

    def __init__(self, sock: socket.socket, messages: Iterator[bytes]) -> None:
        self.sock = sock
        self.messages = messages
        self.sent_at_s = 0.0
        self.status = b""
        self._left = 0
        self._tail = b""

    def take(self, buffer: bytearray, count: int) -> bool:
        """Process received data; return True if the response is complete. `status` then has its
        status.
        """
        if self._left:
            return self._take_more(buffer, count)
        if self._tail:  # the head came in several parts
            self._tail += buffer[:count]
            return self._take_head(self._tail, len(self._tail))
        return self._take_head(buffer, count)

    def _take_head(self, data: bytes | bytearray, count: int) -> bool:
        """Read the beginning of a response. Return True if it is complete already."""
        head_end = http_response.end_of_head(data, count)
        if head_end < 0:
            self._tail = bytes(data[:count])
            return False
        self.status = bytes(data[9:12])
        length = http_response.body_bytes(data, head_end)
        if length == http_response.CHUNKED:
            self._tail = bytes(data[max(head_end, count - 8) : count])
            whole = http_response.chunks_end(self._tail)
            self._left = 0 if whole else http_response.CHUNKED
        else:
            self._left = head_end + length - count
            whole = not self._left
        if whole or self._left > 0:
            self._tail = b""
        return whole

    def _take_more(self, buffer: bytearray, count: int) -> bool:
        """Read a further part of a body. Return True if the response is complete."""
        if self._left == http_response.CHUNKED:
            self._tail = (self._tail + buffer[max(0, count - 8) : count])[-8:]
            if not http_response.chunks_end(self._tail):
                return False
            self._left, self._tail = 0, b""
            return True
        self._left -= count
        return not self._left


class _Loop:
    """All connections of a job, and their counts."""

    def __init__(self, job: Job, sources: list[Iterator[bytes]]) -> None:
        self._wants_true = job.kind in requests.CONDITIONAL
        self._poll = select.epoll()
        self._connections: dict[int, Connection] = {}
        self._buffer = bytearray(READ_BYTES)
        self.latencies_s: list[float] = []
        self.failures: Counter[str] = Counter()
        self.answers_total = 0
        self.failed_last_s = 0.0
        self._pauses_at_s = math.inf
        self._paused = 0
        for source in sources:
            sock = connect(job.address)
            self._connections[sock.fileno()] = Connection(sock, source)
            self._poll.register(sock.fileno(), select.EPOLLIN)

    def start(self) -> None:
        """Send the first request of each connection."""
        for connection in list(self._connections.values()):
            self._send_next(connection, time.perf_counter())

    def run_until(self, end_s: float) -> None:
        """Continue until a time, or until no connection has an open request."""
        while len(self._connections) > self._paused and time.perf_counter() < end_s:
            for handle, _ in self._poll.poll(_POLL_S):
                self._read(self._connections[handle])

    def measure(self, warmup_s: float, seconds: float) -> float:
        """Send the load without a pause; return the seconds after the warm-up."""
        self.start()
        if warmup_s:
            self.run_until(time.perf_counter() + warmup_s)
        self.latencies_s.clear()
        began_s = time.perf_counter()
        self.run_until(began_s + seconds)
        self.run_until_response()
        return time.perf_counter() - began_s

    def burst(self, end_s: float) -> None:
        """See `bursts.Loop` and `drain`."""
        self._paused = 0
        self.start()
        self.drain(end_s)

    def run_until_response(self) -> None:
        """Continue until the sample has a response, at most for `DRAIN_S_MAX`.

        A stall can outlast a short sample, whose rate would then be 0.
        """
        end_s = time.perf_counter() + DRAIN_S_MAX
        while self._connections and not (self.latencies_s or self.failures):
            if (now_s := time.perf_counter()) > end_s:
                return
            self.run_until(now_s + _POLL_S)

    def drain(self, end_s: float) -> None:
        """Send no new request from a time on, and wait for the open ones.

        Raises:
            TimeoutError: Some were never answered.
        """
        self._pauses_at_s = end_s
        self.run_until(end_s + DRAIN_S_MAX)
        if unanswered := len(self._connections) - self._paused:
            raise TimeoutError(f"{unanswered} requests were never answered")

    def close(self) -> None:
        """Close all connections."""
        for connection in self._connections.values():
            connection.sock.close()
        self._connections.clear()
        self._poll.close()

    def _read(self, connection: Connection) -> None:
        """Read from a connection.

        When its response is complete, count it and send the next request.
        """
        try:
            count = connection.sock.recv_into(self._buffer)
        except OSError:
            count = 0
        if not count:
            self._fail("closed", time.perf_counter())
            self._end(connection)
            return
        if not connection.take(self._buffer, count):
            return
        now_s = time.perf_counter()
        self.answers_total += 1
        if connection.status != b"200":
            self._fail(connection.status.decode("latin-1"), now_s)
        elif self._wants_true and not self._buffer.endswith((b"true", b"true\n"), 0, count):
            self._fail("false", now_s)
        else:
            self.latencies_s.append(now_s - connection.sent_at_s)
        if now_s < self._pauses_at_s:
            self._send_next(connection, now_s)
        else:
            self._paused += 1

    def _fail(self, how: str, now_s: float) -> None:
        self.failures[how] += 1
        self.failed_last_s = now_s

    def _send_next(self, connection: Connection, now_s: float) -> None:
        """Send the next request of a connection, or close it when there are no more."""
        message = next(connection.messages, None)
        if message is None:
            self._end(connection)
            return
        connection.sent_at_s = now_s
        if connection.sock.send(message) != len(message):
            raise ValueError(f"a request of {len(message)} B does not fit the send buffer")

    def _end(self, connection: Connection) -> None:
        handle = connection.sock.fileno()
        self._poll.unregister(handle)
        del self._connections[handle]
        connection.sock.close()


def connect(address: str) -> socket.socket:
    """Return a non-blocking connection without Nagle's algorithm.

    Raises:
        OSError: The connection failed.
    """
    host, _, port = address.rpartition(":")
    sock = socket.create_connection((host, int(port)), CONNECT_S_MAX)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setblocking(False)
    return sock


def run(job: Job) -> Tally:
    """Send the load of a job; see the module.

    Raises:
        OSError: A connection failed.
        TimeoutError: Some requests were never answered.
        ValueError: The kind of load is unknown.
    """
    if job.kind.startswith("fill"):
        shared = iter(requests.filling(job))
        sources = [shared] * job.connections
        warmup_s, seconds_max = 0.0, FILL_S_MAX
    else:
        sources = [requests.messages_of(job, number) for number in range(job.connections)]
        warmup_s, seconds_max = job.warmup_s, job.seconds
    with contextlib.closing(_Loop(job, sources)) as loop:
        seconds = bursts.run(loop, job) if job.takes_turns else loop.measure(warmup_s, seconds_max)
        latencies_s, failures = loop.latencies_s.copy(), dict(loop.failures)
        failed_last_s = loop.failed_last_s
        loop.drain(time.perf_counter())
        total = loop.answers_total
    tally = tally_of(latencies_s, failures, seconds, total, time.process_time())
    return msgspec.structs.replace(tally, failed_last_s=failed_last_s)
