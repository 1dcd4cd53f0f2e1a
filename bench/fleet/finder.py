"""The real `ServerFinder` of a simulated agent. It rests while nothing changes."""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Sequence

from bench.fleet.network import CLOCK
from bench.fleet.transport import WireClient
from raftreg.errors import RaftregError
from raftreg.http.link import ALIVE_EVERY_S
from raftreg.remote.known_servers import Member
from raftreg.remote.servers import ASK_S, LOOK_EVERY_S, ServerFinder
from raftreg.schema.servers import IDENTITY_PATH, Identity

_REST_S_MAX = ALIVE_EVERY_S / 2


class RestingFinder(ServerFinder):
    """Finds the servers of a simulated agent.

    Attributes:
        client_of: Creates a client for one server.
        is_steady: Returns whether lease and view are as they were at the last look.
    """

    client_of: Callable[[str], WireClient]
    is_steady: Callable[[], bool]
    _listed: object = None
    _rest: asyncio.Timeout | None = None

    @property
    def members(self) -> tuple[Member, ...]:
        """The servers in the order of this agent."""
        return self._known.members

    def remember(self, members: Sequence[Member], spread_s: int) -> None:
        """Begin with a saved list, as `load` does."""
        self._known.learn(members)
        self._links.pacer.spread_s = spread_s
        self.due_s = 0.0

    def settle(self) -> None:
        """Become an agent that has run for long: it knows all servers, and uses its home."""
        self._known.confirmed, self._known.reached = set(self.members), []
        self._links_changed, self.due_s = False, CLOCK.monotonic() + _REST_S_MAX
        self._apply()
        home = self.members[0].url
        for client in self._clients:
            client.prefer(home)
        if self._view.address not in ("", home):
            self._view.move()

    def wake(self) -> None:
        """End the rest: the next look comes when it would have come without it."""
        rest, self._rest = self._rest, None
        if rest is not None and not rest.expired():
            rest.reschedule(asyncio.get_running_loop().time() + LOOK_EVERY_S * self._rng.random())

    def _learn(self) -> bool:
        if self._view.servers is self._listed:
            return False  # parsing the list again would cost more than the rest of a look
        self._listed = self._view.servers
        return super()._learn()

    def _follow_links(self) -> None:
        super()._follow_links()
        self.wake()

    async def run(self) -> None:
        """See `ServerFinder.run`."""
        while True:
            await self.look()
            await self._pause()

    async def _pause(self) -> None:
        if self._links_changed or not self.is_steady():
            await asyncio.sleep(LOOK_EVERY_S)
            return
        due_s = self.due_s - CLOCK.monotonic()
        rest_s = max(due_s, LOOK_EVERY_S) if self._to_ask() else _REST_S_MAX
        with contextlib.suppress(TimeoutError):
            try:
                async with asyncio.timeout(min(rest_s, _REST_S_MAX)) as self._rest:
                    await asyncio.get_running_loop().create_future()
            finally:
                self._rest = None

    async def _confirm(self, members: Iterable[Member]) -> bool:
        asked = list(members)
        return bool(asked) and await super()._confirm(asked)  # else it only applies the same URLs

    async def _addresses(self, seed: str) -> list[str]:
        return [seed]  # it is an IP address

    async def _ask(self, url: str) -> Identity | None:
        self._links.dial(url)
        try:
            async with self.client_of(url) as client:
                response = await client.request("GET", IDENTITY_PATH, deadline_s=ASK_S, repeat_s=0)
        except RaftregError:
            return None
        identity: Identity = response.json(Identity)
        return identity
