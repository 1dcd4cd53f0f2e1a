"""Carries the messages between two members through a third one while their own path is broken.

The receiver judges a path, since only it can tell a slow line from a silent one (ADR 27):

- Each member sends each other one something at least every second tick: `alive`, if nothing else.
- A member that has got no byte from a peer for `SILENT_TICKS` reports `unheard` to it at each tick,
  through all other members, and `heard` once bytes arrive again. That report also goes directly,
  since the relay's path may be the next to break.
- The peer then wraps its messages in `relayed`, and sends them through a member that has brought
  the report. That member passes them on only directly, so there are no loops.

Time is counted in ticks, so a pause of this process is no silence of its peers.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import structlog

from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.messages import check_fields
from raftreg.raft.network.transport import PeerTransport
from raftreg.raft.network.wire import Message

TICK_S: Final = 0.2
#: A lease of 3 s that was renewed a second before the cut has another second left after this.
SILENT_TICKS: Final = 5
#: A relay has heard both ends more recently. So a peer that pauses gets no detour.
RECENT_TICKS: Final = 3
#: A detour ends after this time without a report: its peer has gone.
GONE_TICKS: Final = 25

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class _Detour:
    """The relay to a peer, the process that has asked for it, and the tick of its last report."""

    relay: str
    run: str
    tick: int


class Detours:
    """Sends messages directly or through a relay; implements `Network`.

    Args:
        transport: The direct connections.
        self_id: Id of this server.
        run: Random id of this process.
        configuration: Returns the members.
        on_change: Receives a peer whose route has changed. The last messages to it may be lost.
    """

    def __init__(
        self,
        transport: PeerTransport,
        self_id: str,
        run: str,
        configuration: Callable[[], Configuration],
        on_change: Callable[[str], None],
    ) -> None:
        self._transport = transport
        self._self_id = self_id
        self._run = run
        self._configuration = configuration
        self._on_change = on_change
        self._tick = 0
        self._heard: dict[str, int] = {}  # tick of the last direct bytes, for each other member
        self._sent: set[str] = set()  # peers with a direct message since the last tick
        self._unheard: set[str] = set()
        self._detours: dict[str, _Detour] = {}

    @property
    def relays(self) -> dict[str, str]:
        """Id of the relay for each peer that has one."""
        return {peer: detour.relay for peer, detour in self._detours.items()}

    def connected(self, peer: str) -> bool:
        """Return whether messages can be sent to a peer."""
        return peer in self._detours or self._transport.connected(peer)

    def send(self, peer: str, message: Message) -> bool:
        """See `Network.send`."""
        if detour := self._detours.get(peer):
            return self._send_through(detour.relay, peer, message, detour.run)
        self._sent.add(peer)
        return self._transport.send(peer, message)

    def buffered_bytes(self, peer: str) -> int:
        """See `Network.buffered_bytes`."""
        detour = self._detours.get(peer)
        return self._transport.buffered_bytes(peer if detour is None else detour.relay)

    def heard(self, peer: str) -> None:
        """Note that bytes have arrived directly from a peer."""
        if peer in self._heard:
            self._heard[peer] = self._tick

    def receive(self, sender: str, message: Message) -> tuple[str, Message] | None:
        """Return a message with its author; None if it is dropped, or was handled here.

        Raises:
            ProtocolViolation: A field is missing or has a wrong type.
        """
        self.heard(sender)
        if message["type"] != "relayed":
            return sender, message
        check_fields(sender, message)
        author, target, inner = message["from"], message["to"], message["message"]
        if sender not in self._heard or author not in self._heard:
            return None
        if target != self._self_id:
            if inner["type"] != "unheard" or (self._is_near(sender) and self._is_near(target)):
                self._transport.send(target, message)
        elif not self._has_rival(author, message["run"]):
            if inner["type"] not in {"heard", "unheard"}:
                # As on a connection, no message reaches a later process than it was meant for.
                return (author, inner) if message["to_run"] == self._run else None
            self._reported(author, _Detour(sender, message["run"], self._tick), inner["type"])
        return None

    async def run(self, is_running: Callable[[], bool]) -> None:
        """Tick while the node runs."""
        while is_running():
            self._on_tick()
            await asyncio.sleep(TICK_S)

    def _on_tick(self) -> None:
        """Send signs of life and reports, and end the detours that lead nowhere."""
        self._tick += 1
        peers = [each.id for each in self._configuration().servers if each.id != self._self_id]
        self._heard = {peer: self._heard.get(peer, self._tick) for peer in peers}
        unheard = {peer for peer in peers if self._tick - self._heard[peer] >= SILENT_TICKS}
        for peer in peers:
            if peer not in self._sent and self._transport.connected(peer):
                self._transport.send(peer, {"type": "alive"})
            if peer in unheard or peer in self._unheard:
                report = {"type": "unheard" if peer in unheard else "heard"}
                for relay in peers:
                    if self._is_near(relay) or (relay == peer and peer not in unheard):
                        self._send_through(relay, peer, report)
        self._sent, self._unheard = set(), unheard
        for peer, detour in list(self._detours.items()):
            if self._tick - detour.tick >= GONE_TICKS or not self._transport.connected(
                detour.relay
            ):
                self._end(peer)

    def _send_through(self, relay: str, peer: str, message: Message, to_run: str = "") -> bool:
        head = {"type": "relayed", "from": self._self_id, "to": peer, "run": self._run}
        return self._transport.send(relay, {**head, "to_run": to_run, "message": message})

    def _is_near(self, peer: str) -> bool:
        """Return whether the direct path to a member works in both directions."""
        is_heard = peer in self._heard and self._tick - self._heard[peer] <= RECENT_TICKS
        return is_heard and peer not in self._detours and self._transport.connected(peer)

    def _confirmed(self, peer: str) -> _Detour | None:
        """Return the detour to a peer if its relay still brings reports."""
        detour = self._detours.get(peer)
        return detour if detour and self._tick - detour.tick < SILENT_TICKS else None

    def _has_rival(self, peer: str, run: str) -> bool:
        """Return whether this server talks to another process with a peer's id (ADR 5)."""
        detour, hello = self._confirmed(peer), self._transport.hellos().get(peer)
        return bool((detour and detour.run != run) or (hello and hello.get("run") != run))

    def _reported(self, peer: str, offered: _Detour, report: str) -> None:
        """Begin, keep, move or end the detour to a peer."""
        present = self._detours.get(peer)
        if present and present.run == offered.run and offered.relay in (present.relay, peer):
            present.tick = offered.tick
            if report == "heard":
                self._end(peer)
        elif report == "unheard" and not self._confirmed(peer) and self._is_near(offered.relay):
            self._detours[peer] = offered
            log.warning("detour_began", peer=self._name(peer), relay=self._name(offered.relay))
            self._on_change(peer)

    def _end(self, peer: str) -> None:
        del self._detours[peer]
        log.info("detour_ended", peer=self._name(peer))
        self._on_change(peer)

    def _name(self, peer: str) -> str:
        server = self._configuration().get(peer)
        return peer if server is None else server.name
