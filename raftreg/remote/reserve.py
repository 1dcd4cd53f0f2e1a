"""Keeps links to two different servers if the agent reaches them only through a load balancer.

A link stays at the server that the balancer has chosen. So the agent dials the address a second
time, until another server answers. Its clients know that link as `second_url` of the address, and
move between the two as between any servers.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Final

from raftreg.client.retry import Backoff, second_url
from raftreg.remote.links import Links
from raftreg.runtime.clock import Clock

#: Pause between two checks of the links. A TCP proxy does not pass on the silence of a server.
CHECK_EVERY_S: Final = 5.0
#: Pauses between dials that find no second server: the address may lead to only one.
BACKOFF: Final = Backoff(first_s=0.1, max_s=60.0)
#: In a large fleet, each such dial adds `spread_s` to the pause, up to this many times.
_SPREADS_MAX: Final = 10


class Reserve:
    """Checks that the two links which an agent keeps lead to different servers with a leader.

    Args:
        links: The agent's links.
        ask: Returns the id of the server at a URL, and dials if that is needed. "" stands for a
            server that is of no use, None for no answer.
        clock: Source of time.
        rng: Source of jitter.
    """

    def __init__(
        self,
        links: Links,
        ask: Callable[[str], Awaitable[str | None]],
        clock: Clock,
        rng: Random,
    ) -> None:
        self._links = links
        self._ask = ask
        self._clock = clock
        self._rng = rng
        self._due_s = -math.inf
        self._misses = 0

    async def look(self, urls: Sequence[str], shared: Sequence[str]) -> list[str]:
        """Check the links if that is due, and replace one that is no reserve.

        Args:
            urls: The URLs in use, in their order.
            shared: Those of them that are not the address of one member; at least one.

        Returns:
            The URLs of the two links; empty unless they have just passed the check.
        """
        pair = [url for url in urls if url in self._links][:2]
        has_lost_one = len(pair) == 1 and not self._misses
        if not pair or (self._clock.monotonic() < self._due_s and not has_lost_one):
            return []
        if len(pair) == 1:
            others = [url for url in (*shared, *map(second_url, shared)) if url not in pair]
            pair.append(others[self._misses % len(others)])
        passed = await self._check(pair, fixed=set(urls) - set(shared))
        pause_s = CHECK_EVERY_S if passed else BACKOFF.delay_s(self._misses, self._rng)
        self._misses = 0 if passed else self._misses + 1
        spread_s = self._links.pacer.spread_s * min(1 + self._misses, _SPREADS_MAX)
        self._due_s = self._clock.monotonic() + pause_s + self._rng.random() * spread_s
        return pair if passed else []

    async def _check(self, pair: list[str], fixed: set[str]) -> bool:
        """Return whether two links lead to two useful servers; else close the less useful one.

        Args:
            pair: URLs of the links.
            fixed: URLs at which a new dial would find the same server.
        """
        ids = dict(zip(pair, await asyncio.gather(*map(self._ask, pair)), strict=True))
        if None in ids.values():
            return False  # the next question replaces a stalled link
        if len(set(ids.values()) - {""}) == len(pair):
            return True

        def use(url: str) -> tuple[bool, bool, int]:
            return bool(ids[url]), url in fixed, self._links.streams(url)

        self._links.drop(min(reversed(pair), key=use))
        return False
