"""Leases of hosts and sessions, which the leader tracks outside of the log.

Renewals are frequent, so a renewal only updates a dict. The heap has one entry for each key; an
outdated one is corrected when it reaches the top (the scheme of etcd's lessor,
`server/lease/lessor.go`). A new leader gives each lease a full term (`promote`). `now` comes from a
monotonic clock, in seconds.
"""

import heapq
import math
import re
from collections.abc import Mapping
from typing import Final

from raftreg.model import FORGET_AFTER_META, Check, Node

#: The digest in the last renewal before a planned restart.
RESTART_DIGEST: Final = "restart"
#: Time that an overdue host or instance gets after an election or a restart, to show that it lives.
GRACE_S: Final = 300.0
#: Longest time from one search of an agent for servers (`raftreg.remote.servers`) to its renewal
#: after the next one.
SEARCH_S: Final = 15.0
_RESTART_OUTPUT: Final = "Agent is restarting, with a lease of {} s"
_RESTART_PATTERN: Final = re.compile(_RESTART_OUTPUT.format("([0-9]{1,4})"))


def restart_output(lease_s: int) -> str:
    """Return the output of `serfHealth` that records a planned restart; "" for a lease of 0."""
    return _RESTART_OUTPUT.format(lease_s) if lease_s else ""


def restart_lease_s(check: Check | None) -> int:
    """Return the lease of the planned restart that `serfHealth` records; 0 if there is none."""
    found = None if check is None else _RESTART_PATTERN.fullmatch(check.output)
    return int(found[1]) if found else 0


def forget_after_s(node: Node, default_s: float) -> float:
    """Return the seconds from the end of a host's lease until its removal.

    The host's metadata decide, if they have a positive number for it.
    """
    try:
        own_s = float(node.meta.get(FORGET_AFTER_META, 0))
    except ValueError:
        return default_s
    return own_s if 0 < own_s < math.inf else default_s


def left_s(after_s: float, passed_s: float, period_s: float = 0.0) -> float:
    """Return the rest of a long deadline for the process that takes it over.

    Args:
        after_s: Its whole length.
        passed_s: Time since its stored start.
        period_s: Time that a check needs to pass again. It is added to `GRACE_S`.
    """
    return min(after_s, max(after_s - passed_s, GRACE_S + period_s))


class LeaseTable:
    """Deadlines by key.

    A key that `due` has returned is pending: its expiry is being proposed. It can't be renewed
    until the result is known. Then call `forget` if the expiry was applied, or `reopen` if it was
    not.

    Attributes:
        late_renewals: Number of renewals that came after the end of the term, but before `due`.
    """

    def __init__(self) -> None:
        self._deadlines: dict[str, float] = {}
        #: The middle of each term.
        self._halves: dict[str, float] = {}
        #: (time to check the key, key); never later than the key's deadline.
        self._heap: list[tuple[float, str]] = []
        #: Next check of each key. Heap entries with another time are outdated.
        self._check_times: dict[str, float] = {}
        self.pending: set[str] = set()
        self.late_renewals = 0

    def __len__(self) -> int:
        return len(self._deadlines)

    def __contains__(self, key: str) -> bool:
        return key in self._deadlines

    def renew(self, key: str, ttl_s: float, now: float) -> bool:
        """Give a known or new key a full term from now; False while its expiry is pending."""
        if key in self.pending:
            return False
        deadline = now + ttl_s
        before = self._deadlines.get(key, math.inf)
        self._deadlines[key] = deadline
        self._halves[key] = now + 0.5 * ttl_s
        if before < now:
            self.late_renewals += 1
        elif deadline < before and deadline < self._check_times.get(key, math.inf):
            self._schedule(key, deadline)
        return True

    def forget(self, key: str) -> None:
        """Remove a key. An unknown key is no error."""
        self.pending.discard(key)
        self._deadlines.pop(key, None)
        self._halves.pop(key, None)
        self._check_times.pop(key, None)
        if len(self._heap) > 64 + 2 * len(self._deadlines):
            self._compact()

    def reopen(self, key: str, ttl_s: float, now: float) -> None:
        """Give a pending key a new term, because its expiry was not applied."""
        if key in self.pending:
            self.forget(key)
            self.renew(key, ttl_s, now)

    def due(self, now: float, count_max: float = math.inf) -> list[str]:
        """Return the keys whose term has ended, the earliest first, and mark them as pending.

        Keys beyond `count_max` stay as they are, and can still be renewed.
        """
        keys: list[str] = []
        while self._heap and self._heap[0][0] <= now and len(keys) < count_max:
            at, key = heapq.heappop(self._heap)
            if self._check_times.get(key) != at:
                continue
            deadline = self._deadlines[key]
            if deadline > at:
                self._schedule(key, deadline)
            else:
                del self._check_times[key]
                keys.append(key)
                self.pending.add(key)
        return keys

    def silent(self, now: float) -> int:
        """Count the keys of which half the term or more has passed. This reads all keys."""
        return len([half for half in self._halves.values() if half <= now])

    def first_end(self) -> float:
        """Return the earliest end of a term; minus infinity without keys. This reads all keys."""
        return min(self._deadlines.values(), default=-math.inf)

    def next_due(self) -> float | None:
        """Return the latest time for the next call of `due`; None if there are no leases.

        The time may be too early: a renewed key is checked once more at its former deadline.
        """
        while self._heap and self._check_times.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def promote(self, ttls_s: Mapping[str, float], now: float) -> None:
        """Replace the content: each key gets a full term, and none is pending."""
        self.pending.clear()
        self._deadlines = {key: now + ttl_s for key, ttl_s in ttls_s.items()}
        self._halves = {key: now + 0.5 * ttl_s for key, ttl_s in ttls_s.items()}
        self._check_times = dict(self._deadlines)
        self._compact()

    def _schedule(self, key: str, at: float) -> None:
        self._check_times[key] = at
        heapq.heappush(self._heap, (at, key))

    def _compact(self) -> None:
        self._heap = [(at, key) for key, at in self._check_times.items()]
        heapq.heapify(self._heap)
