"""Keeps the reads that an agent forwards at a server that is current (ADR 7).

A waiting query is silent, so it can't tell a quiet server from a lost one. The view can: its server
sends a beat every second. So queries wait at that server. Only while the view gets old, and queries
wait, the agent asks the servers for their age.
"""

import asyncio
import math
from collections.abc import Callable
from functools import cache
from typing import Final

from raftreg.client import RegistryClient
from raftreg.client.transport.progress import Progress
from raftreg.errors import ConnectionLost, NoLeader
from raftreg.http.reads.source_age import (
    AGING_S,
    CURRENT_S,
    LAST_CHANCE_S,
    LossDetector,
    Wait,
    next_look_s,
)
from raftreg.remote.view.catalog_view import CatalogView, probe

#: Pause after a probe; and the same once the queries have failed.
PROBE_PAUSE_S: Final = 0.3
LOST_PROBE_PAUSE_S: Final = 2.0


class Moved(ConnectionLost):
    """A read has left its server, and should be sent to `CurrentServer.address`."""


class NoCurrentServer(NoLeader):
    """The agent has not reached a current server for too long."""


class ForwardedRead(Wait):
    """A read at a server. The block raises `Moved` or `NoCurrentServer`.

    Args:
        current: Ends the block.
        progress: That of the request.
        datacenter: Its `?dc=`. Only a read that blocks moves to a better copy; others end soon.
        needs_current: The read fails if no server is current.
        blocks: It is a blocking query or a stream.
    """

    def __init__(
        self,
        current: CurrentServer,
        progress: Progress,
        datacenter: str,
        *,
        needs_current: bool,
        blocks: bool,
    ) -> None:
        super().__init__(current.reads)
        self.progress = progress
        self.datacenter = datacenter if blocks else ""
        self.needs_current = needs_current
        self.blocks = blocks
        self._current_before = current.address_for(self.datacenter)

    def should_move(self, address: str) -> bool:
        """Return whether to move to the current server. One that refused is retried later."""
        if address in {"", self.progress.server}:
            return False
        return address != self._current_before or (self.blocks and self.waited_s >= CURRENT_S)


class CurrentServer:
    """The server that an agent knows to be current.

    Args:
        view: The agent's view.
        client: For probes only, which change the order of its servers.
        now: Returns monotonic seconds.
        read_timeout_s: See `LossDetector`.

    Attributes:
        reads: The reads in progress.
        with_best_copy: Returns the URL of the server to ask about another datacenter, or "".
    """

    def __init__(
        self,
        view: CatalogView,
        client: RegistryClient,
        now: Callable[[], float],
        read_timeout_s: float,
    ) -> None:
        self.reads: dict[ForwardedRead, None] = {}
        self.with_best_copy: Callable[[str], str] = lambda _: ""
        self._view = view
        self._client = client
        self._now = now
        self._loss = LossDetector(now, read_timeout_s)
        self._steered: dict[RegistryClient, str] = {}
        self._of_view = ""  # the last server of the view
        #: The last result of a probe: when a server was current, and its URL.
        self._probed = (-math.inf, "")

    @property
    def address(self) -> str:
        """URL of the server; "" if none is known."""
        if self._view.address and self._view.is_current:
            return self._view.address
        at_s, address = self._probed
        return address if self._now() - at_s <= CURRENT_S else ""

    @property
    def age_s(self) -> float:
        """Seconds since any server was known to be current."""
        return min(self._view.known_age_s, self._now() - self._probed[0])

    def address_for(self, datacenter: str) -> str:
        """Return the URL for a `?dc=`: the current server may be cut off from that datacenter."""
        return (datacenter and self.with_best_copy(datacenter)) or self.address

    def steer(self, client: RegistryClient, datacenter: str = "", *, again: bool = True) -> None:
        """Let a client try the current server first, if there is one.

        Args:
            client: The client.
            datacenter: See `address_for`.
            again: Also if it has left that server since the last call, after a failure there.
        """
        address = self.address_for(datacenter)
        if address and (again or self._steered.get(client) != address):
            self._steered[client] = address
            client.prefer(address)

    async def run(self) -> None:
        """Move and end reads until cancelled."""
        probing: asyncio.Task[None] | None = None
        self._loss.observe(0.0)
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._of_view = self._view.address or self._of_view
                age_s, is_needed = self.age_s, any(read.needs_current for read in self.reads)
                if is_needed and age_s > AGING_S and (probing is None or probing.done()):
                    probing = tasks.create_task(self._probe())
                # Without probes a high age says nothing about the servers.
                is_known = is_needed or age_s <= CURRENT_S
                self._end_reads(is_lost=is_known and self._loss.observe(age_s))
                await asyncio.sleep(next_look_s(age_s))

    def _end_reads(self, *, is_lost: bool) -> None:
        address_for = cache(self.address_for)
        for read in self.reads:
            if read.progress.is_transferring:
                continue
            if read.should_move(address_for(read.datacenter)):
                read.end(Moved("another server is current"))
            elif is_lost and read.needs_current and read.waited_s >= self._grace_s(read):
                read.end(NoCurrentServer("this agent reaches no server that has one"))

    def _grace_s(self, read: ForwardedRead) -> float:
        return LAST_CHANCE_S if read.blocks else self._loss.grace_s

    async def _probe(self) -> None:
        """Ask the next server for its age, and pause."""
        if self._view.known_age_s < self._now() - self._probed[0]:
            self._client.distrust(self._of_view)
        asked_s = self._now()
        address, age_s = await probe(self._client)
        self._probed = max(self._probed, (asked_s - age_s, address))
        await asyncio.sleep(LOST_PROBE_PAUSE_S if self._loss.is_lost else PROBE_PAUSE_S)
