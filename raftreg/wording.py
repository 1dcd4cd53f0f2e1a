"""Numbers and lists in the sentences of messages. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

_NAMES_SHOWN_MAX: Final = 5


def listed(names: Sequence[str]) -> str:
    """Return the first names for a sentence, and the number of the others."""
    more = len(names) - _NAMES_SHOWN_MAX
    return ", ".join(names[:_NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


def counted(number: int, noun: str) -> str:
    """Return a number with its noun: "1 server", "3 servers"."""
    return f"{number} {noun}{'' if number == 1 else 's'}"


def with_and(names: Sequence[str]) -> str:
    """Return one or more names for a sentence: "a, b and c"."""
    *others, last = names
    return f"{', '.join(others)} and {last}" if others else last
