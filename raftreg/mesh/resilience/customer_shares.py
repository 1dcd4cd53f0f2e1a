"""Keeps one customer of an edge from taking all places that customers share. Pure.

The last quarter of a bulkhead, and of its streams, is for customers with few open calls. Until then
nobody is limited, as many people can be behind one address.
"""

from collections import Counter
from collections.abc import Hashable
from typing import Final

from raftreg.mesh.resilience.bulkhead import Bulkhead, streams_max

#: Calls to a target with fewer open calls are not counted, which saves time.
COUNTED_FROM: Final = 64
#: More calls than a browser sends at once.
MANY: Final = 128
_UNRESERVED: Final = 0.75


class CustomerShares:
    """The open calls of each customer.

    Attributes:
        calls: The customer of each call that is counted.
    """

    def __init__(self) -> None:
        self.calls: dict[Hashable, str] = {}
        self._counts: Counter[str] = Counter()

    def enter(self, call: Hashable, customer: str, bulkhead: Bulkhead) -> bool:
        """Count a call until `leave`. Return False if it would take a place of other customers."""
        count = self._counts[customer]
        # A customer's calls to all services together share the connections of the edge.
        if count >= MANY and (
            bulkhead.in_flight >= bulkhead.limit * _UNRESERVED
            or max(bulkhead.streams, count) >= streams_max(bulkhead.settings) * _UNRESERVED
        ):
            return False
        self.calls[call], self._counts[customer] = customer, count + 1
        return True

    def leave(self, call: Hashable) -> None:
        """Stop counting a call."""
        if (customer := self.calls.pop(call, None)) is not None:
            self._counts[customer] -= 1
            if not self._counts[customer]:
                del self._counts[customer]
