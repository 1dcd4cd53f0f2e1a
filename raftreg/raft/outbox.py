"""Sends the messages of the engine: at once, or when the log is synced. No I/O.

Acknowledgements, votes and vote requests promise something about this server's disk, so they wait
until all earlier records are synced. Other messages are sent at once: followers sync at the same
time as the leader, and show meanwhile that they are alive.
"""

import math
from collections import deque
from collections.abc import Callable

from raftreg.raft.network.wire import Message
from raftreg.raft.storage.journal import DurableJournal

_VOTES = frozenset({"request_vote", "response_vote"})
#: A successor deposes the leader (`stale_term`) only once it can ask for votes.
_AFTER_SYNC = _VOTES | {"next_node_idx", "stale_term"}
#: Limit of messages that wait for a sync; further ones are dropped. Only a stalled disk reaches it.
OUTBOX_MAX = 100_000


class Outbox:
    """Messages that wait for a sync.

    Args:
        journal: The log.
        send: Sends a message to a peer; returns False if it was dropped.
    """

    def __init__(self, journal: DurableJournal, send: Callable[[str, Message], bool]) -> None:
        self._journal = journal
        self._send = send
        self._waiting: deque[tuple[int, str, Message]] = deque()
        self._votes = 0
        self._owed_since = math.inf

    @property
    def holds_vote(self) -> bool:
        """True while a vote, or a request for votes, waits for the disk."""
        return self._votes > 0

    def send(self, peer: str, message: Message) -> bool:
        """Send a message, or keep it until `release`. Return False if the network dropped it."""
        kind = message["type"]
        if kind not in _AFTER_SYNC or message.get("success") is False:
            return self._send(peer, message)
        if len(self._waiting) < OUTBOX_MAX:
            self._waiting.append((self._journal.lsn, peer, message))
            self._votes += kind in _VOTES
        return True

    def release(self) -> None:
        """Send the messages whose log records are synced."""
        durable = self._journal.durable_lsn
        while self._waiting and self._waiting[0][0] <= durable:
            _, peer, message = self._waiting.popleft()
            self._votes -= message["type"] in _VOTES
            self._owed_since = math.inf
            self._send(peer, message)

    def is_reply_late(self, now: float, after_s: float) -> bool:
        """Note that the leader expects a reply. Return True every `after_s` until one is sent."""
        late = now - self._owed_since >= after_s
        self._owed_since = now if late else min(self._owed_since, now)
        return late
