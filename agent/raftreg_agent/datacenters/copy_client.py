"""Queries the copy of another datacenter at the own server that has the best one."""

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from raftreg.client.api import RegistryClient
from raftreg.client.retry import Backoff
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import BadAnswer, RaftregError
from raftreg.http.reads.source_age import Wait
from raftreg.remote.forwarding.current_server import Moved
from raftreg.schema.remote_rows import ROWS_PATH, WAIT_MAX_S, RowsQuery, RowsReply

#: Time limit of a response after its wait, and of a comparison of the servers.
REPLY_S: Final = 5.0
COMPARE_S: Final = 1.0
#: Wait of a query at a server whose silence the agent's view would not show.
AWAY_WAIT_S: Final = 3.0
LOOK_EVERY_S: Final = 0.5
COMPARE_BACKOFF: Final = Backoff(first_s=2.0, max_s=30.0)

_replies = MsgpackDecoder[RowsReply](RowsReply)


@dataclass(frozen=True)
class OwnServers:
    """The servers of this datacenter. The defaults suit a client with one server.

    Attributes:
        client: Has the agent's token. Its order of servers changes with each query.
        urls: Returns the servers to compare.
        home: Returns the server that feeds the agent's view; "" while none is current.
    """

    client: RegistryClient
    urls: Callable[[], Iterable[str]] = tuple
    home: Callable[[], str] = str


class CopyClient:
    """Sends the queries for one datacenter: to the home server, unless another copy is better."""

    def __init__(self, servers: OwnServers, datacenter: str, join: str) -> None:
        self.join = join
        self._servers = servers
        self._path = ROWS_PATH + datacenter
        self._now = servers.client.clock.monotonic
        self._away = ""  # URL of the server in use, unless that is the home server
        self._comparisons = 0  # since the home server's copy was last up
        self._compare_at_s = 0.0
        self._blocking: dict[Wait, None] = {}

    @property
    def url(self) -> str:
        """URL of the server for the next query; "" for any."""
        return self._away or self._servers.home()

    def wait_s(self) -> float:
        """Return the longest wait of the next query."""
        if self._away or not self.url:
            return AWAY_WAIT_S
        if self._comparisons:
            return max(0.0, self._compare_at_s - self._now())
        return WAIT_MAX_S * self._servers.client.rng.uniform(0.75, 1.0)

    async def follow(self, query: RowsQuery) -> RowsReply | None:
        """Send a query; see `_ask`. None after `interrupt`, or if the home server has changed."""
        url, wait = self.url, Wait(self._blocking if query.wait_s else {})
        call_later = asyncio.get_running_loop().call_later
        timer: asyncio.TimerHandle

        def look() -> None:
            nonlocal timer
            timer = call_later(LOOK_EVERY_S, look)
            if self.url != url:
                wait.end(Moved("the server is silent"))

        timer = call_later(LOOK_EVERY_S, look)
        try:
            async with wait:
                return await self._ask(url, query)
        except Moved:
            return None
        finally:
            timer.cancel()

    def interrupt(self) -> None:
        """End a query that blocks. Others go on, or a flood of new names would stop all updates."""
        for wait in self._blocking:
            wait.end(Moved("the names have changed"))

    async def _ask(self, url: str, query: RowsQuery, reply_s: float = REPLY_S) -> RowsReply:
        """Send a query once. Raises `RaftregError` if the server fails, or has no copy."""
        client = self._servers.client
        if url:
            client.prefer(url)
        response = await client.request(
            "POST",
            self._path,
            data=msgspec.msgpack.encode(query),
            idempotent=False,
            deadline_s=query.wait_s + reply_s,
            repeat_s=0,
        )
        try:
            return _replies.decode(response.body)
        except msgspec.DecodeError as error:
            raise BadAnswer(f"{response.address}: invalid rows: {error}") from error

    async def is_down(self, reply: RowsReply, *, was_down: bool) -> bool:
        """Return whether the datacenter is down for all servers; compare them if that is due."""
        if not reply.is_down and not self._away:
            self._comparisons = 0
        elif (reply.is_down and not was_down) or self._now() >= self._compare_at_s:
            reply = await self.compare() or reply
        return reply.is_down

    async def compare(self) -> RowsReply | None:
        """Choose the server with the best copy, and return its reply; None if none answers."""
        home, replies = self._servers.home(), dict[str, RowsReply]()

        async def ask(url: str) -> None:
            with suppress(RaftregError):
                replies[url] = await self._ask(url, RowsQuery(self.join), COMPARE_S)

        def rank(url: str) -> tuple[float, bool]:
            return replies[url].index if replies[url].is_down else math.inf, url == home

        await asyncio.gather(*map(ask, self._servers.urls()))
        best = max(replies, key=rank, default=home)
        self._away = "" if best == home else best
        pause_s = COMPARE_BACKOFF.delay_s(self._comparisons, self._servers.client.rng)
        self._compare_at_s, self._comparisons = self._now() + pause_s, self._comparisons + 1
        return replies.get(best)
