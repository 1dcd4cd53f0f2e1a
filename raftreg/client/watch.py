"""Change detection for watches, which repeat a blocking query (see `Requester.watch`). Pure.

The rules for the index are those of Consul's documentation ("Blocking Queries").
"""

import msgspec

from raftreg.client.http import Response


class Change[T](msgspec.Struct, frozen=True):
    """Result of a watch: the whole value, and its index."""

    index: int
    value: T


class Live[T](msgspec.Struct):
    """Holds the newest `value`, which is replaced as a whole."""

    value: T


class Cursor:
    """Index of the newest response of a watch; 0 before the first one."""

    def __init__(self) -> None:
        self.index = 0
        self._body: bytes | None = None

    def observe(self, response: Response) -> bool:
        """Record a response; return whether it may hold a change.

        An index that went back (a restored or replaced registry) resets the cursor and returns
        False: the next query does not block, and its response counts as a change. Without an index
        (0), a response is a change when its body differs from the one before.
        """
        index = response.index
        if index < self.index:
            self.index = 0
            self._body = None
            return False
        # An equal index is that of a blocking query that timed out.
        changed = index > self.index or (index == 0 and response.body != self._body)
        self.index = index
        self._body = response.body
        return changed
