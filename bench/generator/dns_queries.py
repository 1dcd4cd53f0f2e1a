"""Sends DNS queries over UDP in a closed loop: each socket has one open query."""

import contextlib
import select
import socket
import time
from collections import Counter

import dns.message
import dns.rdatatype

from bench.generator import bursts
from bench.generator.jobs import DnsJob, Tally, tally_of

ANSWER_BYTES_MAX = 65_535
#: Time after which a query counts as lost and is sent again.
LOST_AFTER_S = 1.0
_POLL_S = 0.1


class _Socket:
    """A socket with its query."""

    __slots__ = ("query", "sent_at_s", "sock")

    def __init__(self, address: str, query: bytes) -> None:
        host, _, port = address.rpartition(":")
        self.sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.sock.setblocking(False)
        self.sock.connect((host, int(port)))
        self.query = query
        self.sent_at_s = 0.0

    def ask(self, now_s: float) -> None:
        self.sent_at_s = now_s
        self.sock.send(self.query)


class _Loop:
    """All sockets of a job, and their counts."""

    def __init__(self, job: DnsJob) -> None:
        self._poll = select.epoll()
        self._sockets: dict[int, _Socket] = {}
        self.latencies_s: list[float] = []
        self.failures: Counter[str] = Counter()
        self.answers_total = 0
        for number in range(job.sockets):
            socket_ = _Socket(job.address, query_of(job.name, job.rdtype, number + 1))
            self._sockets[socket_.sock.fileno()] = socket_
            self._poll.register(socket_.sock.fileno(), select.EPOLLIN)

    def start(self) -> None:
        now_s = time.perf_counter()
        for socket_ in self._sockets.values():
            socket_.ask(now_s)

    def run_until(self, end_s: float) -> None:
        """Query until `end_s`. Queries whose response is lost are sent again."""
        look_s = time.perf_counter() + LOST_AFTER_S
        while (now_s := time.perf_counter()) < end_s:
            for handle, _ in self._poll.poll(_POLL_S):
                self._read(self._sockets[handle])
            if now_s > look_s:
                look_s = now_s + LOST_AFTER_S
                self._ask_lost_again(now_s)

    def measure(self, warmup_s: float, seconds: float) -> float:
        """Query without a pause; return the seconds after the warm-up."""
        self.run_until(time.perf_counter() + warmup_s)
        self.latencies_s.clear()
        began_s = time.perf_counter()
        self.run_until(began_s + seconds)
        return time.perf_counter() - began_s

    def burst(self, end_s: float) -> None:
        """See `bursts.Loop`. The last responses stay in their sockets until the next burst."""
        now_s = time.perf_counter()
        for socket_ in self._sockets.values():
            socket_.sent_at_s = now_s
        self.run_until(end_s)

    def close(self) -> None:
        for socket_ in self._sockets.values():
            socket_.sock.close()
        self._poll.close()

    def _read(self, socket_: _Socket) -> None:
        """Count a response and send the next query.

        A late response to an earlier query is ignored.
        """
        try:
            answer = socket_.sock.recv(ANSWER_BYTES_MAX)
        except OSError:  # an ICMP error for an earlier query
            self.failures["refused"] += 1
            socket_.ask(time.perf_counter())
            return
        if answer[:2] != socket_.query[:2]:
            return
        now_s = time.perf_counter()
        self.answers_total += 1
        wrong = fault(answer)
        if wrong is None:
            self.latencies_s.append(now_s - socket_.sent_at_s)
        else:
            self.failures[wrong] += 1
        socket_.ask(now_s)

    def _ask_lost_again(self, now_s: float) -> None:
        for socket_ in self._sockets.values():
            if now_s - socket_.sent_at_s > LOST_AFTER_S:
                self.failures["lost"] += 1
                socket_.ask(now_s)


def query_of(name: str, rdtype: str, number: int) -> bytes:
    """Return a query without EDNS0, as most C libraries send it; `number` is its id."""
    message = dns.message.make_query(name, dns.rdatatype.from_text(rdtype), use_edns=False)
    message.id = number
    return message.to_wire()


def fault(answer: bytes) -> str | None:
    """Return the error of a response, judged by its header; None if it has records."""
    if len(answer) < 12 or not answer[2] & 0x80:
        return "no answer"
    code = answer[3] & 0x0F
    if code:
        return f"rcode {code}"
    return None if answer[6:8] != b"\x00\x00" else "empty"


def run(job: DnsJob) -> Tally:
    """Send the queries of a job.

    Raises:
        OSError: A socket can't be created.
    """
    with contextlib.closing(_Loop(job)) as loop:
        loop.start()
        seconds = (
            bursts.run(loop, job) if job.takes_turns else loop.measure(job.warmup_s, job.seconds)
        )
    return tally_of(
        loop.latencies_s, dict(loop.failures), seconds, loop.answers_total, time.process_time()
    )
