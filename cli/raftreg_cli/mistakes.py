"""Logs each wrong annotation or label once, although a registrar finds it in every comparison."""

from collections.abc import Iterable
from typing import Final, NamedTuple

import structlog

from raftreg.problems.work import STANDING, note

_REASON_CHARS_MAX: Final = 400

_log = structlog.get_logger(__name__)


class Mistake(NamedTuple):
    """Something that a registrar can't use.

    Attributes:
        subject: The object as its user knows it, such as "Service shop/web" or "container web-1".
        reason: What is wrong, with the name of the annotation or label, and the consequence.
    """

    subject: str
    reason: str


class MistakeLog:
    """The mistakes that were logged and still exist."""

    def __init__(self) -> None:
        self._logged: set[Mistake] = set()

    def update(self, mistakes: Iterable[Mistake]) -> None:
        """Log the new ones among all present mistakes. A corrected one is logged if it returns."""
        present = set(mistakes)
        for subject in dict(self._logged).keys() - dict(present).keys():
            note(f"Using {subject}", "")
        for subject, reason in sorted(present - self._logged):
            _log.warning("mistake_found", object=subject, reason=reason[:_REASON_CHARS_MAX])
            note(f"Using {subject}", "the log names its mistake as mistake_found", STANDING)
        self._logged = present
