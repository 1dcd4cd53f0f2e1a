"""Counts each sticky value once, however many calls have it. Pure.

With `Sticky`, all calls with the same value, such as a user's cookie, go to the same version. They
are not independent: a user whose own data cause errors would be evidence against a version with
each call. So only the first call of a value counts, whichever proxy reports it.

The numbers of values are hashes. Two values with the same number therefore count as one. This
happens to both versions alike, so the comparison stays fair.
"""

from collections import Counter

from msgspec.structs import replace

from raftreg.mesh.histogram import Histogram, value_s
from raftreg.mesh.rollout.legs import BAD, CLIENT_ERROR, REFUSED, STICKY_NUMBERS, LegRow


class SeenValues:
    """The sticky values that were counted in a comparison; `STICKY_NUMBERS` bits at most."""

    __slots__ = ("_bits",)

    def __init__(self) -> None:
        self._bits = bytearray()

    def first_calls(self, row: LegRow) -> LegRow:
        """Return a row with the first call of each new value; one without values stays the same."""
        if row.values is None:
            return row
        results = Counter(result for number, result in row.values.items() if self._add(number))
        latency = Histogram()
        for result, count in results.items():
            if result >= 0:
                latency.observe(value_s(result), count)
        return replace(
            row,
            calls=results.total(),
            bad=results[BAD] + results[REFUSED],
            refused=results[REFUSED],
            client_errors=results[CLIENT_ERROR],
            latency=latency.to_wire(),
        )

    def _add(self, number: int) -> bool:
        """Remember a value. Return whether it is new."""
        if not self._bits:
            self._bits = bytearray(STICKY_NUMBERS // 8)
        place, bit = number // 8, 1 << number % 8
        if self._bits[place] & bit:
            return False
        self._bits[place] |= bit
        return True
