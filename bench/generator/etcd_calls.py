"""Sends gRPC calls to etcd in a closed loop, all on one connection, as its own client does.

The calls are prepared HTTP/2 frames (RFC 9113) on a raw socket. With grpcio the generator would
need as much CPU time for a read as etcd does, on the cores that both share.

Response headers are not decoded: a unary call has succeeded if its response has a message.
"""

import contextlib
import math
import struct
import time
from collections import Counter
from collections.abc import Iterator
from itertools import cycle
from typing import Final

from bench.generator.closed_loop import DRAIN_S_MAX, READ_BYTES, connect
from bench.generator.jobs import Job, Tally, tally_of
from bench.generator.requests import REQUESTS_PER_CONNECTION

#: Kinds of load to compare. "get" is missing, since the default read of etcd is the consistent one.
KINDS: Final = frozenset({"put", "get-consistent", "get-stale"})

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
#: Head of a frame: length and type in one word, flags, stream.
_HEAD: Final = struct.Struct(">IBI")
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_WINDOW_FIRST_BYTES: Final = 65_535
#: The responses of a job are far smaller, so this window is granted only once.
_WINDOW_BYTES_MAX: Final = 2**31 - 1
#: Field 7 of a RangeRequest, `serializable`, set to true.
_SERIALIZABLE: Final = b"\x38\x01"


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def _field(number: int, value: bytes) -> bytes:
    """Return a protobuf field of bytes."""
    head, size = bytearray([number << 3 | 2]), len(value)
    while size > 127:
        head.append(size & 127 | 128)
        size >>= 7
    return bytes([*head, size]) + value


def _header_blocks(address: str, method: str) -> tuple[bytes, bytes]:
    """Return the headers of the first call and those of later calls (RFC 7541, section 6).

    The first block adds the headers to the server's table, and later ones refer to that table.
    """
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": f"/etcdserverpb.KV/{method}",
        ":authority": address,
        "content-type": "application/grpc",
        "te": "trailers",
    }
    first = b"".join(
        b"\x40%c%b%c%b" % (len(name), name.encode(), len(value), value.encode())
        for name, value in headers.items()
    )
    return first, bytes(0x80 | 61 + age for age in range(len(headers), 0, -1))


def calls_of(job: Job) -> tuple[str, Iterator[bytes]]:
    """Return the method of a job, and its messages. The keys are those of `requests`.

    Raises:
        ValueError: The kind is unknown.
    """
    value = _field(2, b"v" * job.value_bytes)
    if job.kind == "fill":
        return "Put", iter([_message(b"fill/%08d" % key, value) for key in range(job.keys)])
    if job.kind not in KINDS:
        raise ValueError(f"unknown kind of load for etcd: {job.kind}")
    places = [(c, i) for i in range(REQUESTS_PER_CONNECTION) for c in range(job.connections)]
    if job.kind == "put":
        return "Put", cycle([_message(b"bench/%d/%d" % place, value) for place in places])
    options = _SERIALIZABLE if job.kind == "get-stale" else b""
    keys = ((c * REQUESTS_PER_CONNECTION + i) % job.keys for c, i in places)
    return "Range", cycle([_message(b"fill/%08d" % key, options) for key in keys])


def _message(key: bytes, other_fields: bytes) -> bytes:
    """Return a PutRequest or RangeRequest with the prefix of gRPC: not compressed, and a length."""
    fields = _field(1, key) + other_fields
    return struct.pack(">BI", 0, len(fields)) + fields


class _Calls:
    """The connection of a job, its open calls, and their counts."""

    def __init__(self, job: Job) -> None:
        method, self._messages = calls_of(job)
        self._next = next(self._messages, None)
        self._headers, self._later_headers = _header_blocks(job.address, method)
        self._open_max = job.connections
        # The response for a missing key is a success without the value.
        self._response_bytes_min = job.value_bytes if method == "Range" else 1
        self._sent_at_s: dict[int, float] = {}
        self._response_bytes: dict[int, int] = {}
        self._stream = 1
        self._window_bytes = _WINDOW_FIRST_BYTES
        self._buffer = bytearray(READ_BYTES)
        self._input = b""
        grant = struct.pack(">I", _WINDOW_BYTES_MAX - _WINDOW_FIRST_BYTES)
        self._output = [_PREFACE, _frame(_SETTINGS, 0, 0, b""), _frame(_WINDOW_UPDATE, 0, 0, grant)]
        self.latencies_s: list[float] = []
        self.failures: Counter[str] = Counter()
        self.answers_total = 0
        self._sock = connect(job.address)
        self._sock.settimeout(DRAIN_S_MAX)

    def close(self) -> None:
        """Close the connection."""
        self._sock.close()

    def run_until(self, end_s: float) -> None:
        """Keep calls open until a time, or until all are answered."""
        while (self._next or self._sent_at_s) and time.perf_counter() < end_s:
            self._begin_calls()
            self._exchange()

    def run_until_response(self) -> None:
        """Continue until the sample has a response; a stall can outlast a short sample."""
        while (self._next or self._sent_at_s) and not (self.latencies_s or self.failures):
            self._begin_calls()
            self._exchange()

    def drain(self) -> None:
        """Wait for the open calls."""
        while self._sent_at_s:
            self._exchange()

    def _begin_calls(self) -> None:
        """Queue as many calls as the job and the server's flow control allow."""
        now_s = time.perf_counter()
        while (message := self._next) and len(self._sent_at_s) < self._open_max:
            if len(message) > self._window_bytes:
                return
            self._window_bytes -= len(message)
            self._output += (
                _frame(_HEADERS, _END_HEADERS, self._stream, self._headers),
                _frame(_DATA, _END_STREAM, self._stream, message),
            )
            self._sent_at_s[self._stream] = now_s
            self._stream += 2
            self._headers, self._next = self._later_headers, next(self._messages, None)

    def _exchange(self) -> None:
        """Send the queued frames, wait for data, and handle its complete frames."""
        if self._output:
            self._sock.sendall(b"".join(self._output))
            self._output.clear()
        count = self._sock.recv_into(self._buffer)
        if not count:
            raise ConnectionError("etcd closed the connection")
        data, at = self._input + self._buffer[:count], 0
        while at + _HEAD.size <= len(data):
            word, flags, stream = _HEAD.unpack_from(data, at)
            end = at + _HEAD.size + (word >> 8)
            if end > len(data):
                break
            if stream:
                self._of_call(word & 255, flags, stream, word >> 8)
            else:
                self._of_connection(word & 255, flags, data[at + _HEAD.size : end])
            at = end
        self._input = data[at:]

    def _of_call(self, kind: int, flags: int, stream: int, size_bytes: int) -> None:
        if kind == _DATA:
            self._response_bytes[stream] = self._response_bytes.get(stream, 0) + size_bytes
        ends = kind == _RST_STREAM or (kind == _HEADERS and flags & _END_STREAM)
        if not ends or stream not in self._sent_at_s:
            return
        taken_s = time.perf_counter() - self._sent_at_s.pop(stream)
        response_bytes = self._response_bytes.pop(stream, 0)
        self.answers_total += 1
        if kind == _RST_STREAM or not response_bytes:
            self.failures["error"] += 1
        elif response_bytes < self._response_bytes_min:
            self.failures["no such key"] += 1
        else:
            self.latencies_s.append(taken_s)

    def _of_connection(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == _WINDOW_UPDATE:
            self._window_bytes += int.from_bytes(payload)
        elif kind in {_SETTINGS, _PING} and not flags & _ACK:
            self._output.append(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
        elif kind == _GOAWAY:
            raise ConnectionError(f"etcd ended the connection: {payload!r}")


def run(job: Job) -> Tally:
    """Send the load of a job; `job.connections` is the number of open calls.

    Raises:
        OSError: The connection failed, or etcd sent nothing for `DRAIN_S_MAX`.
        ValueError: The kind of load is unknown.
    """
    warmup_s, seconds_max = (0.0, math.inf) if job.kind == "fill" else (job.warmup_s, job.seconds)
    with contextlib.closing(_Calls(job)) as calls:
        calls.run_until(time.perf_counter() + warmup_s)
        calls.latencies_s.clear()
        began_s = time.perf_counter()
        calls.run_until(began_s + seconds_max)
        calls.run_until_response()
        seconds, latencies_s = time.perf_counter() - began_s, calls.latencies_s.copy()
        calls.drain()
    failures = dict(calls.failures)
    return tally_of(latencies_s, failures, seconds, calls.answers_total, time.process_time())
