"""Deadlines by key, in a heap. Pure.

Each heartbeat of a TTL check moves its deadline to a later time. Then the entry stays in the heap,
and is queued again with the later time when it comes to the top. So a heartbeat costs one write to
a dict, and the heap changes once per TTL.
"""

import heapq


class Schedule:
    """At most one deadline per key."""

    def __init__(self) -> None:
        self._due_s: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        #: Time of each key's entry in the heap, never later than its deadline. Entries with other
        #: times are obsolete.
        self._queued_s: dict[str, float] = {}

    def __contains__(self, key: str) -> bool:
        return key in self._due_s

    def __len__(self) -> int:
        return len(self._due_s)

    def set(self, key: str, due_s: float) -> None:
        """Set or move the deadline of a key."""
        self._due_s[key] = due_s
        queued_s = self._queued_s.get(key)
        if queued_s is not None and queued_s <= due_s:
            return
        self._queue(key, due_s)
        if len(self._heap) > 2 * len(self._due_s) + 64:
            self._heap = [(due, name) for name, due in self._due_s.items()]
            self._queued_s = self._due_s.copy()
            heapq.heapify(self._heap)

    def remove(self, key: str) -> None:
        """Remove a key; nothing happens if it is unknown."""
        self._due_s.pop(key, None)

    def pop_due(self, now_s: float) -> list[str]:
        """Remove and return the keys whose deadline is reached, earliest first."""
        keys = []
        while (due_s := self.next_due_s()) is not None and due_s <= now_s:
            _, key = heapq.heappop(self._heap)
            del self._due_s[key], self._queued_s[key]
            keys.append(key)
        return keys

    def next_due_s(self) -> float | None:
        """Return the earliest deadline; None if there is none."""
        while self._heap:
            queued_s, key = self._heap[0]
            due_s = self._due_s.get(key)
            if due_s == queued_s == self._queued_s.get(key):
                return due_s
            heapq.heappop(self._heap)
            if queued_s != self._queued_s.get(key):
                continue
            del self._queued_s[key]
            if due_s is not None:
                self._queue(key, due_s)
        return None

    def _queue(self, key: str, due_s: float) -> None:
        self._queued_s[key] = due_s
        heapq.heappush(self._heap, (due_s, key))
