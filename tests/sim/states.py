"""Rare states. A bug that acts in one of them is found only if some run reaches it."""

import enum
from collections import Counter
from collections.abc import Callable


class Rare(enum.Enum):
    """States that the seeds of CI must reach."""

    VOTED = "a server votes"
    ELECTED = "a server is elected"
    ELECTED_WITH_STUBS = "a server leads with an installed snapshot"
    ELECTED_DURING_CHANGE = "a new leader has an uncommitted configuration"
    TWO_LEADERS = "a deposed leader is asked for a read"
    INSTALLED = "a snapshot is installed"
    TRUNCATED = "entries are replaced"
    CHANGED = "a configuration is appended"
    CHANGE_UNDONE = "a configuration is replaced"
    LATE_REPLY = "a reply to an earlier request arrives"
    REPEATED = "a proposal is in the log twice"
    CRASH_IN_WRITE = "the power fails within a disk operation"
    DAMAGE_REFUSED = "a server refuses damaged files"

    HOST_EXPIRED = "the lease of a host ends"
    EXPIRY_PROPOSED = "the expiry of a host is proposed"
    HOST_REVIVED = "a dead host returns"
    HOST_REAPED = "a dead host is deregistered"
    HOLD = "a mass silence delays expiries"
    PLANNED_RESTART = "a lease is extended for a restart"
    SESSION_EXPIRED = "the TTL of a session ends"
    SESSION_ORPHANED = "a session ends with its host or check"
    KEY_EXPIRED = "the TTL of a key ends"
    LOCK_DELAYED = "a lock delay refuses a session"
    LOCK_LOST = "a holder learns that its lock is lost"
    WATCH_FAILED = "a watch ends with an error"
    VIEW_RESUMED = "a view resumes its stream"
    VIEW_REPLACED = "a view gets its whole content again"
    STORE_FULL = "the quota refuses a write"
    RESTORED = "a backup is restored"
    RECOVERED = "a survivor founds a new cluster"
    LEVEL_RAISED = "the hold on the feature level is lifted"
    COPY_REFUSED = "the clone of a server is refused"


class Reached:
    """Counts the rare states of a run.

    Attributes:
        on_state: Called with each state and its host, so that a fault can strike there.
    """

    def __init__(self) -> None:
        self.counts: Counter[Rare] = Counter()
        self.on_state: Callable[[Rare, str], None] = lambda *_: None

    def __call__(self, state: Rare, host: str = "") -> None:
        """Note a state, and the host or server id at which a fault could strike."""
        self.counts[state] += 1
        self.on_state(state, host)
