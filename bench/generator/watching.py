"""Sends many blocking queries for a service or key, and measures how soon they return a change.

All watchers run in one process and are notified within milliseconds of each other, so the times
include the reading of their responses, about 10 µs each.
"""

import base64
import contextlib
import http.client
import select
import socket
import time

import msgspec

from bench.generator import bursts, http_response, requests
from bench.generator.closed_loop import READ_BYTES, connect
from bench.generator.jobs import WatchJob, WatchTally, percentile

#: Time limit until all watchers are notified of a change.
ROUND_S_MAX = 60.0
SERVICE = "watched"
_WAIT = "5m"
_POLL_S = 0.1


class _Watcher:
    """A connection with a blocking query."""

    __slots__ = ("data", "sock", "told_at_s")

    def __init__(self, address: str) -> None:
        self.sock = connect(address)
        self.data = b""
        self.told_at_s = 0.0

    def ask(self, query: bytes) -> None:
        self.data = b""
        self.sock.send(query)

    def read(self, buffer: bytearray) -> bool:
        """Read data; return True if the response is complete.

        Raises:
            ConnectionError: The server closed the connection.
        """
        count = self.sock.recv_into(buffer)
        if not count:
            raise ConnectionError("the server closed a watcher's connection")
        self.data += buffer[:count]
        head_end = http_response.end_of_head(self.data, len(self.data))
        if head_end < 0:
            return False
        length = http_response.body_bytes(self.data, head_end)
        if length == http_response.CHUNKED:
            return http_response.chunks_end(self.data)
        return len(self.data) >= head_end + length


class _Watchers:
    """All watchers of a job."""

    def __init__(self, job: WatchJob) -> None:
        self._job = job
        self._poll = select.epoll()
        self._buffer = bytearray(READ_BYTES)
        self._watchers: dict[int, _Watcher] = {}
        self._changes = _Changes(job.change_address)
        self.early = 0
        for _ in range(job.watchers):
            watcher = _Watcher(job.address)
            self._watchers[watcher.sock.fileno()] = watcher
            self._poll.register(watcher.sock.fileno(), select.EPOLLIN)

    def close(self) -> None:
        for watcher in self._watchers.values():
            watcher.sock.close()
        self._poll.close()
        self._changes.close()

    def round(self) -> list[float]:
        """Make one change; return the seconds until each watcher was notified, sorted.

        Raises:
            TimeoutError: A watcher was not notified in time.
        """
        self._wait_for_turn()
        mark = f"round-{time.perf_counter_ns()}"  # differs from all earlier ones
        change, wanted = change_of(self._job, mark)
        query = self._query(_index_of(self._job))
        for watcher in self._watchers.values():
            watcher.ask(query)
        self._wait_until(time.perf_counter() + self._job.settle_s, wanted, set(self._watchers))
        waiting = set(self._watchers)
        self._wait_for_turn()  # so that the changes of both systems follow each other closely
        began_s = time.perf_counter()
        self._changes.send(change)
        self._wait_until(began_s + ROUND_S_MAX, wanted, waiting)
        if waiting:
            raise TimeoutError(f"{len(waiting)} watchers were not notified in {ROUND_S_MAX:.0f} s")
        self._changes.confirm()
        return sorted(watcher.told_at_s - began_s for watcher in self._watchers.values())

    def _wait_for_turn(self) -> None:
        if self._job.takes_turns:
            bursts.wait_for_turn()

    def _wait_until(self, end_s: float, wanted: bytes, waiting: set[int]) -> None:
        """Read responses until a time, or until no watcher is left in `waiting`."""
        while waiting and time.perf_counter() < end_s:
            for handle, _ in self._poll.poll(_POLL_S):
                watcher = self._watchers[handle]
                if watcher.read(self._buffer):
                    watcher.told_at_s = time.perf_counter()
                    self._told(watcher, wanted, waiting)

    def _told(self, watcher: _Watcher, wanted: bytes, waiting: set[int]) -> None:
        """Handle a response.

        One without the wanted change came too early, and the watcher asks again.
        """
        if watcher.data[9:12] != b"200":
            raise ValueError(f"a watcher was answered: {watcher.data[:200]!r}")
        if wanted in watcher.data:
            waiting.discard(watcher.sock.fileno())
            return
        self.early += 1
        watcher.ask(self._query(_index_in(watcher.data)))

    def _query(self, index: int) -> bytes:
        job = self._job
        target = f"{job.path}{'&' if '?' in job.path else '?'}index={index}&wait={_WAIT}"
        return requests.with_token(requests.get(job.address, target), job.token)


def change_of(job: WatchJob, mark: str) -> tuple[bytes, bytes]:
    """Return the request that makes a change, and the bytes by which a response shows it.

    A key gets the mark as its value. The first instance of a service gets it as a tag.
    """
    if job.path.startswith("/v1/kv/"):
        value = mark.encode()
        return requests.put(job.change_address, job.path, value), base64.b64encode(value)
    body = msgspec.json.encode(requests.instance(SERVICE, 0, mark))
    return requests.put(job.change_address, "/v1/catalog/register", body), mark.encode()


class _Changes:
    """The connection that sends the changes."""

    def __init__(self, address: str) -> None:
        self._sock: socket.socket = connect(address)
        self._sock.setblocking(True)
        self._sock.settimeout(ROUND_S_MAX)

    def send(self, change: bytes) -> None:
        self._sock.sendall(change)

    def confirm(self) -> None:
        """Read the response to the last change.

        Raises:
            ValueError: It was rejected.
        """
        data = self._sock.recv(READ_BYTES)
        if data[9:12] != b"200":
            raise ValueError(f"the change was answered: {data[:200]!r}")

    def close(self) -> None:
        self._sock.close()


def _index_of(job: WatchJob) -> int:
    """Return the current index of the watched service or key."""
    host, _, port = job.address.rpartition(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=ROUND_S_MAX)
    with contextlib.closing(connection):
        connection.request("GET", job.path)
        found = connection.getresponse()
        found.read()
        if found.status != 200:
            raise ValueError(f"GET {job.path} was answered with {found.status}")
        return int(found.headers["X-Consul-Index"])


def _index_in(data: bytes) -> int:
    """Return the index in a response."""
    head = data.partition(b"\r\n\r\n")[0].lower()
    return int(head.partition(b"x-consul-index: ")[2].partition(b"\r")[0])


def run(job: WatchJob) -> WatchTally:
    """Run the watchers and make the changes.

    Raises:
        OSError: A connection failed.
        TimeoutError: A watcher was not notified in time.
        ValueError: A response was an error.
    """
    median_ms, last_ms = [], []
    with contextlib.closing(_Watchers(job)) as watchers:
        for _ in range(job.rounds):
            told_s = watchers.round()
            median_ms.append(percentile(told_s, 0.5) * 1000)
            last_ms.append(told_s[-1] * 1000)
    return WatchTally(
        median_ms=median_ms,
        last_ms=last_ms,
        early=watchers.early,
        generator_cpu_s=time.process_time(),
    )
