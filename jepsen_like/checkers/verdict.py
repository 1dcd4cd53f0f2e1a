"""Result of a checker."""

import enum
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from jepsen_like.history import Event


class Valid(enum.Enum):
    """Verdict on a history. UNKNOWN counts as a failure."""

    TRUE = "true"
    FALSE = "false"
    UNKNOWN = "unknown"


class Anomaly(msgspec.Struct, frozen=True):
    """A violation of a guarantee.

    Attributes:
        kind: Short name, such as "lost-write", "G1c", "not-linearizable".
        message: Description in a sentence, with names and values.
        events: Indexes of the events that show it, as few as possible, ascending.
    """

    kind: str
    message: str
    events: tuple[int, ...] = ()


class Verdict(msgspec.Struct, frozen=True):
    """Result of one checker for one history.

    Attributes:
        checker: Name of the checker.
        valid: The verdict.
        anomalies: Reasons for FALSE; at most 100.
        why_unknown: Reason for UNKNOWN, such as no acknowledged operation or a used-up budget.
        figures: Counts for the report ("operations", "acknowledged", "lost", …).
    """

    checker: str
    valid: Valid
    anomalies: tuple[Anomaly, ...] = ()
    why_unknown: str = ""
    figures: dict[str, Any] = {}


Checker = Callable[[Sequence[Event]], Verdict]
