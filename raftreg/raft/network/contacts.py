"""What this server knows of the others: connection, round trip, and speed of their disks.

Messages of the engine carry the field `times`: the sender's clock, the receiver's clock as the
sender knows it, and the duration of the sender's syncs. The sender knows the receiver's clock from
an earlier message, as in RTCP (RFC 3550, section 6.4.1). So a message was not sent before the
second time, however long it has waited in a queue, and that time is one round trip ago.
"""

import math
from collections.abc import Callable, Iterable
from typing import NamedTuple

from raftreg.raft.api import PeerStatus, Role, Server
from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.engine import Engine
from raftreg.raft.network.wire import Message


class Pace(NamedTuple):
    """Times in seconds, by the last message of a peer.

    Attributes:
        offset_s: Its clock minus this server's, or less; minus infinity if it is unknown.
        round_trip_s: Time for a message to it and back.
        usual_round_trip_s: The same without short peaks.
        sync_s: See `PeerStatus`.
    """

    offset_s: float = -math.inf
    round_trip_s: float = 0.0
    usual_round_trip_s: float = 0.0
    sync_s: float = 0.0


_UNKNOWN = Pace()
#: The usual round trip rises by this much at most with each message.
_RISE_S = 0.02


class Contacts:
    """State of the peers of one node.

    Args:
        clock: Monotonic seconds.

    Attributes:
        connected: Ids of the peers that messages can be sent to.
        paces: By id.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.connected: set[str] = set()
        self.paces: dict[str, Pace] = {}
        self._clock = clock
        self._disconnected_at: dict[str, float] = {}
        self._followed_at: dict[str, float] = {}

    def peer_connected(self, peer: str) -> None:
        """Note that messages can be sent to a peer."""
        self.connected.add(peer)
        self._disconnected_at.pop(peer, None)
        self.paces.pop(peer, None)  # its host may have restarted, with another clock

    def peer_disconnected(self, peer: str) -> None:
        """Note that messages can no longer be sent to a peer."""
        self.paces.pop(peer, None)
        if peer in self.connected:
            self.connected.remove(peer)
            self._disconnected_at[peer] = self._clock()

    def pace(self, peer: str) -> Pace:
        """Return the times of a peer; they are 0 if it has reported none."""
        return self.paces.get(peer, _UNKNOWN)

    def times_for(self, peer: str, now: float, sync_s: float) -> list[float]:
        """Return the field `times` for a message to a peer."""
        return [now, now + self.pace(peer).offset_s, sync_s]

    def heard(self, peer: str, message: Message, now: float) -> float:
        """Note the times of a message; return the earliest time at which it may have been sent."""
        times: list[float] | None = message.get("times")
        if times is None:
            return now
        theirs, sent_at, sync_s = times[0], min(times[1], now), times[2]
        round_trip_s = now - sent_at if sent_at > -math.inf else 0.0
        usual_s = min(round_trip_s, self.pace(peer).usual_round_trip_s + _RISE_S)
        self.paces[peer] = Pace(theirs - now, round_trip_s, usual_s, sync_s)
        return sent_at

    def followed(self, peer: str, at: float) -> None:
        """Note a time at which a peer knew of no later leader than this server."""
        self._followed_at[peer] = at

    def majority_followed_at(self, configuration: Configuration, me: str, now: float) -> float:
        """Return the last time at which this server is known to have been the newest leader."""
        times = sorted(
            now if server.id == me else self._followed_at.get(server.id, -math.inf)
            for server in configuration.servers
            if server.voter
        )
        return times[(len(times) - 1) // 2]

    def status(self, servers: Iterable[Server], engine: Engine) -> dict[str, PeerStatus]:
        """Return the state of the given servers, except this one, by id."""
        leads, me = engine.role is Role.LEADER, engine.selfNode.id
        return {
            server.id: PeerStatus(
                connected=server.id in self.connected,
                match_index=engine.match_index(server.id) if leads else 0,
                contact_age_s=engine.response_age_s(server.id) if leads else self._age_s(server.id),
                round_trip_s=self.pace(server.id).usual_round_trip_s if leads else 0.0,
                sync_s=self.pace(server.id).sync_s if leads else 0.0,
            )
            for server in servers
            if server.id != me
        }

    def _age_s(self, peer: str) -> float | None:
        if peer in self.connected:
            return 0.0
        disconnected_at = self._disconnected_at.get(peer)
        return None if disconnected_at is None else self._clock() - disconnected_at
