"""Makes the imports of the program `raftreg` cheaper. They take most of the time of a start."""

from __future__ import annotations

import gc
from typing import Final

#: Imports create more than 100,000 objects and hardly any garbage.
_GC_THRESHOLDS: Final = (500_000, 10, 10)


def begin() -> None:
    """Prepare the process for its imports; call it first."""
    gc.set_threshold(*_GC_THRESHOLDS)


def are_running() -> bool:
    """Return whether the garbage collector is still set for the imports."""
    return gc.get_threshold() == _GC_THRESHOLDS
