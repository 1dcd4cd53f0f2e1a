"""Times at which a bridge or a registrar has last compared the registry with its other side.

Each has a key below a prefix of `raftreg.model`, which holds seconds since 1970. So the age is
known also while the program does not run.
"""

from collections.abc import Iterable
from typing import Final

from raftreg.model import KVEntry

_DIGITS_MAX: Final = 12


def ages_s(rows: Iterable[KVEntry], prefix: str, now: float) -> dict[str, float]:
    """Return the age of each time, by the rest of its key. Other values are left out."""
    return {
        row.key.removeprefix(prefix): max(0.0, now - int(row.value))
        for row in rows
        if row.value.isdigit() and len(row.value) <= _DIGITS_MAX
    }
