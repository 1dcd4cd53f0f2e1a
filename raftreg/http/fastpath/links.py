"""The links that agents have opened to a server (`raftreg.http.link`)."""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftreg.http.link import ALIVE_EVERY_S, SWITCHED, Link
from raftreg.http.overload.signs import OverloadSigns
from raftreg.listening.turns import LATE_S, TurnBudget

#: The agent of a link that is silent for this long has gone.
SILENT_S: Final = 3.5 * ALIVE_EVERY_S


@dataclass(slots=True)
class _Known:
    """The client of a link, and the link's last progress."""

    client: str
    idle_since_s: float
    received_total: int = 0


class LinkTurns:
    """Gives the frames of all links a limited time in each turn of the loop; see `Turns`.

    When a whole fleet opens streams at once, Raft messages and beats must not wait for all of them.

    Args:
        now: Returns monotonic seconds.
        signs: Learns that links have waited long.
    """

    def __init__(self, now: Callable[[], float], signs: OverloadSigns) -> None:
        self._now = now
        self._signs = signs
        self._budget = TurnBudget(now)
        self._waiting: deque[tuple[Callable[[], None], float]] = deque()
        self._is_running = False

    def is_open(self) -> bool:
        """See `Turns.is_open`. No link overtakes those that wait."""
        return self._is_running or (not self._waiting and self._budget.has_time())

    def add(self, resume: Callable[[], None]) -> None:
        """See `Turns.add`."""
        if not self._waiting and not self._is_running:
            asyncio.get_running_loop().call_soon(self._run)
        self._waiting.append((resume, self._now()))

    def _run(self) -> None:
        waiting, self._is_running = self._waiting, True
        if self._now() - waiting[0][1] >= LATE_S:
            self._signs.report("the requests of agents wait to be read")
        try:
            while waiting and self._budget.has_time():
                waiting.popleft()[0]()
        finally:
            self._is_running = False
            if waiting:
                asyncio.get_running_loop().call_soon(self._run)


class AcceptedLinks:
    """Keeps the links of a listener, and closes those that are idle.

    Args:
        new_stream: Returns the protocol of a client's new stream, or None to refuse it.
        on_closed: Called with the client's address when a link is closed.
        turns: Shares the time between the links.
    """

    def __init__(
        self,
        new_stream: Callable[[str], asyncio.Protocol | None],
        on_closed: Callable[[str], None],
        turns: LinkTurns,
    ) -> None:
        self._turns = turns
        self._new_stream = new_stream
        self._on_closed = on_closed
        self._links: dict[Link, _Known] = {}

    def __len__(self) -> int:
        return len(self._links)

    def add(self, transport: asyncio.Transport, client: str, now_s: float) -> None:
        """Answer the request for a link, and take over its connection."""
        transport.write(SWITCHED)
        link = Link(transport, self._closed, self._accept, self._turns)
        self._links[link] = _Known(client, now_s)

    def sweep(self, now_s: float, keepalive_s: float) -> None:
        """Close the links that have received nothing for `keepalive_s`, and for `SILENT_S`."""
        for link, known in self._links.items():
            if link.received_total != known.received_total:
                known.received_total, known.idle_since_s = link.received_total, now_s
            elif now_s - known.idle_since_s >= max(keepalive_s, SILENT_S):
                link.transport.abort()

    def close(self) -> None:
        """Close all links at once."""
        for link in self._links:
            transport = link.transport
            (transport.abort if transport.get_write_buffer_size() else transport.close)()

    def _accept(self, link: Link) -> asyncio.Protocol | None:
        return self._new_stream(self._links[link].client)

    def _closed(self, link: Link) -> None:
        self._on_closed(self._links.pop(link).client)
