"""Numbers, lists and durations in the sentences of messages. Pure."""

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


def duration_text(seconds_s: float) -> str:
    """Format a duration with its two largest units: 4s, 1m30s, 3h5m, 12d."""
    whole = int(seconds_s)
    if whole < 1:
        return f"{seconds_s * 1000:.0f}ms" if seconds_s > 0 else "0s"
    parts = [(whole // 86_400, "d"), (whole // 3600 % 24, "h"), (whole // 60 % 60, "m")]
    parts.append((whole % 60, "s"))
    first = next(at for at, (count, _) in enumerate(parts) if count)
    return "".join(f"{count}{unit}" for count, unit in parts[first : first + 2] if count)
