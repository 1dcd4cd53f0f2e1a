"""`python -m bench.fleet.flood`: sends writes to all servers at a rate, whatever they answer."""

import asyncio
import base64
import sys
from collections import Counter, deque
from pathlib import Path
from typing import Final

import msgspec
import uvloop

from bench.fleet.network import CLOCK
from bench.fleet.wire import Wire, encode, status_of
from raftreg.client.http import TOKEN_HEADER
from raftreg.client.transport.request import Request

_VALUE: Final = b"x" * 200
_STEP_S: Final = 0.005
#: A client gives up after this time, and connects again.
_PATIENCE_S: Final = 5.0


class Flood(msgspec.Struct, frozen=True, kw_only=True):
    """A load. Its result is the number of requests by status, and of those "sent".

    Attributes:
        addresses: host:port of the servers.
        token_file: Has the token of the requests.
        keys: Keys that a request writes; more than one make a transaction.
        clients: Number of connections, each with at most one open request.
        per_s: Requests per second. A request is left out while all connections are busy.
        seconds: Duration.
    """

    addresses: list[str]
    token_file: str
    keys: int
    clients: int
    per_s: float
    seconds: float


class _Client:
    """A connection that is opened again after its end; a `Receiver`."""

    def __init__(
        self, address: str, write: Request, idle: deque[_Client], counts: Counter[str]
    ) -> None:
        self._address = address
        self._request = encode(f"http://{address}", write)
        self._idle = idle
        self._counts = counts
        self._status = 0
        self._wire: Wire | None = None
        self._timer: asyncio.TimerHandle | None = None

    def send(self, tasks: asyncio.TaskGroup) -> None:
        self._counts["sent"] += 1
        if self._wire is None or self._wire.transport.is_closing():
            tasks.create_task(self._connect())
        else:
            self._send(self._wire)

    async def _connect(self) -> None:
        host, _, port = self._address.partition(":")
        try:
            async with asyncio.timeout(_PATIENCE_S):
                _, wire = await asyncio.get_running_loop().create_connection(Wire, host, int(port))
        except OSError:
            self._end("unreachable")
        else:
            self._send(wire)

    def _send(self, wire: Wire) -> None:
        self._wire = wire
        self._timer = asyncio.get_running_loop().call_later(_PATIENCE_S, self._give_up, wire)
        wire.send(self._request, self)

    def _give_up(self, wire: Wire) -> None:
        wire.close()
        self._end("unanswered")

    def began(self, head: bytes) -> None:
        self._status = status_of(head)

    def received(self, part: bytes) -> None:
        pass

    def ended(self, *, is_complete: bool) -> None:
        self._end(str(self._status) if is_complete else "closed")

    def _end(self, result: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._counts[result] += 1
        self._idle.append(self)


def _write(flood: Flood) -> Request:
    headers = {TOKEN_HEADER: Path(flood.token_file).read_text()}
    if flood.keys == 1:
        return Request(method="PUT", path="/v1/kv/flood/0", headers=headers, body=_VALUE)
    value = base64.b64encode(_VALUE).decode()
    sets = [{"KV": {"Verb": "set", "Key": f"flood/{n}", "Value": value}} for n in range(flood.keys)]
    return Request(method="PUT", path="/v1/txn", headers=headers, body=msgspec.json.encode(sets))


async def _run(flood: Flood) -> Counter[str]:
    idle: deque[_Client] = deque()
    counts: Counter[str] = Counter()
    write = _write(flood)
    for number in range(flood.clients):
        idle.append(_Client(flood.addresses[number % len(flood.addresses)], write, idle, counts))
    began_s, due = CLOCK.monotonic(), 0
    async with asyncio.TaskGroup() as tasks:
        while (passed_s := CLOCK.monotonic() - began_s) < flood.seconds:
            before, due = due, int(passed_s * flood.per_s)
            for _ in range(min(due - before, len(idle))):
                idle.pop().send(tasks)
            await asyncio.sleep(_STEP_S)
        return counts.copy()


if __name__ == "__main__":
    result = uvloop.run(_run(msgspec.json.decode(sys.stdin.buffer.read(), type=Flood)))
    sys.stdout.buffer.write(msgspec.json.encode(result))
