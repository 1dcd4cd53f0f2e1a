"""Clients that write constantly through all servers and remember the acknowledged writes.

Every write has its own key, with the name of its round, so that each acknowledged write can be read
at any later time; a missing one was lost.
"""

import asyncio
import base64
import itertools
from collections.abc import Sequence
from random import Random
from typing import Final

import msgspec

from jepsen_like.client import Client, NoResponse, NotSent

WRITE_TIMEOUT_S: Final = 6.0
READ_TIMEOUT_S: Final = 20.0
READ_S_MAX: Final = 90.0
LOSSES_NAMED_MAX: Final = 10
_POLL_S: Final = 0.005
_ROOT: Final = "figures"


class Ack(msgspec.Struct, frozen=True):
    """An acknowledged write: times of its request and response, on the loop's clock."""

    began_s: float
    ended_s: float


class Row(msgspec.Struct, frozen=True, rename="pascal"):
    """A key and its value, as in the API."""

    key: str
    value: str | None = None


class Writers:
    """Writes in a closed loop: each worker has one open write, then pauses.

    Args:
        client: Sends the requests.
        servers: Names of the servers; each worker uses them in turn.
        rng: Draws the pauses.
        workers: Number of workers.
        pause_s: Mean of the pause after each write.
        body_bytes: Size of a value.
    """

    def __init__(
        self,
        client: Client,
        servers: Sequence[str],
        rng: Random,
        *,
        workers: int = 8,
        pause_s: float = 0.03,
        body_bytes: int = 20,
    ) -> None:
        self._client = client
        self._servers = tuple(servers)
        self._rng = rng
        self._workers = workers
        self._pause_s = pause_s
        self._body_bytes = body_bytes
        self._number = 0
        self._stopping = False
        self.round = "0"
        self.acks: list[Ack] = []  #: of the current round
        self.acknowledged: dict[str, set[int]] = {"0": set()}  #: by round
        self.unknown = 0

    @property
    def total(self) -> int:
        """Number of acknowledged writes."""
        return sum(map(len, self.acknowledged.values()))

    def begin(self, name: str) -> None:
        """Start a round; later writes belong to it."""
        self.round = name
        self.acknowledged[name] = set()
        self.acks = []

    def stop(self) -> None:
        """Let `run` return when the open writes have ended."""
        self._stopping = True

    async def run(self) -> None:
        """Write until `stop` is called."""
        self._stopping = False
        async with asyncio.TaskGroup() as tasks:
            for worker in range(self._workers):
                tasks.create_task(self._work(worker))

    async def _work(self, worker: int) -> None:
        turn = worker
        while not self._stopping:
            server = self._servers[turn % len(self._servers)]
            turn += 1
            await self._write(server)
            await asyncio.sleep(self._rng.uniform(0, 2 * self._pause_s))

    async def _write(self, server: str) -> None:
        """Write a new key. One that is not acknowledged may exist or not."""
        self._number += 1
        number, name, acks = self._number, self.round, self.acks
        began_s = asyncio.get_running_loop().time()
        if await self.put(server, self.path(name, number), self.value(number)):
            acks.append(Ack(began_s, asyncio.get_running_loop().time()))
            self.acknowledged[name].add(number)
        else:
            self.unknown += 1

    def path(self, name: str, number: int) -> str:
        """Return the key of a write."""
        return f"{_ROOT}/{name}/{number}"

    def value(self, number: int) -> bytes:
        """Return the value of a write; all values differ."""
        return f"value {number} ".encode().ljust(self._body_bytes, b".")

    async def put(
        self, server: str, key: str, body: bytes, timeout_s: float = WRITE_TIMEOUT_S
    ) -> bool:
        """Write once; return False if it was not acknowledged, whether or not it took effect."""
        try:
            answer = await self._client.request(
                server, "PUT", f"/v1/kv/{key}", body=body, timeout_s=timeout_s
            )
        except NotSent, NoResponse:
            return False
        return answer.status == 200 and answer.body.strip() == b"true"

    async def acknowledged_after(self, begun_s: float, timeout_s: float) -> Ack | None:
        """Wait for an acknowledged write that began after `begun_s`; return None after
        `timeout_s`.
        """
        try:
            async with asyncio.timeout(timeout_s):
                seen = 0
                while True:
                    for ack in self.acks[seen:]:
                        if ack.began_s >= begun_s:
                            return ack
                    seen = len(self.acks)
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            return None

    def outage_s(self, since_s: float, until_s: float) -> float:
        """Return the longest time between two acknowledgements after `since_s`; the last gap ends
        at `until_s`.
        """
        ends = sorted(ack.ended_s for ack in self.acks if ack.ended_s <= until_s)
        before = [end for end in ends if end <= since_s]
        after = [end for end in ends if end > since_s]
        marks = [before[-1] if before else since_s, *after, until_s]
        return max(later - earlier for earlier, later in itertools.pairwise(marks))

    async def missing(self, name: str, *, server: str | None = None) -> list[str]:
        """Return the acknowledged writes of a round that can't be read now, in sentences.

        Args:
            name: The round.
            server: Server to read from, with `?stale`; None: a linearizable read at any server.
        """
        wanted = sorted(self.acknowledged[name])  # before the read: it must see them all
        if not wanted:
            return []
        found = await self.read(f"{_ROOT}/{name}/", server=server)
        if found is None:
            return [f"round {name}: no server answered a read within {READ_S_MAX:g} s"]
        at = "" if server is None else f" at {server}"
        lost = [n for n in wanted if found.get(self.path(name, n)) != self.value(n)]
        losses = [
            f"round {name}: write {n} was acknowledged and is not there{at}"
            for n in lost[:LOSSES_NAMED_MAX]
        ]
        if len(lost) > LOSSES_NAMED_MAX:
            losses.append(f"round {name}: {len(lost)} acknowledged writes are not there{at}")
        return losses

    async def missing_anywhere(self) -> list[str]:
        """Return the missing writes of all rounds."""
        return [loss for name in self.acknowledged for loss in await self.missing(name)]

    async def read(self, prefix: str, *, server: str | None = None) -> dict[str, bytes] | None:
        """Return all keys with a prefix; None if no server responds in time."""
        servers = self._servers if server is None else (server,)
        how = {"consistent": ""} if server is None else {"stale": ""}
        try:
            async with asyncio.timeout(READ_S_MAX):
                while True:
                    for name in servers:
                        rows = await self._read(name, prefix, how)
                        if rows is not None:
                            return rows
                    await asyncio.sleep(0.1)
        except TimeoutError:
            return None

    async def _read(self, server: str, prefix: str, how: dict[str, str]) -> dict[str, bytes] | None:
        """Return all keys with a prefix; None if the server does not answer.

        `how` is the consistency.
        """
        try:
            answer = await self._client.request(
                server,
                "GET",
                f"/v1/kv/{prefix}",
                params={"recurse": "", **how},
                timeout_s=READ_TIMEOUT_S,
            )
        except NotSent, NoResponse:
            return None
        if answer.status == 404:
            return {}
        if answer.status != 200:
            return None
        rows = msgspec.json.decode(answer.body, type=list[Row])
        return {row.key: base64.b64decode(row.value or "") for row in rows}
