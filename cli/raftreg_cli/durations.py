"""Durations on the command line, in the format of Consul and Go: `10s`, `1m30s`; also `7d`."""

import math
import re
from typing import Any, Final

import click

from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest
from raftreg.wording import duration_text


class Duration(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.1
    """Type of an option that is a duration; the command gets it in seconds.

    Args:
        low_s: Shortest duration, in seconds.
        high_s: Longest duration, in seconds; None: no limit.
        above_zero: Refuse 0.
        bare: Accept a number without a unit as seconds. For options that once were numbers.
        blank: Accept an empty text as 0, for scripts that pass an unset variable.
    """

    name = "duration"

    def __init__(
        self,
        low_s: float = 0.0,
        high_s: float | None = None,
        *,
        above_zero: bool = False,
        bare: bool = False,
        blank: bool = False,
    ) -> None:
        self._low_s = low_s
        self._high_s = math.inf if high_s is None else high_s
        self._above_zero = above_zero
        self._bare = bare
        self._blank = blank

    def get_metavar(self, *args: Any, **options: Any) -> str:
        """Return the placeholder for `--help`. The arguments depend on the version of click."""
        del args, options
        return "DURATION"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Return the seconds; raise a usage error when the text is malformed or out of range."""
        if isinstance(value, int | float):
            return float(value)
        text = str(value).strip()
        if self._blank and not text:
            return 0.0
        seconds_s = self._seconds(text, param, ctx)
        if self._above_zero and seconds_s <= 0:
            self.fail(f"{text} is too short: write more than 0s", param, ctx)
        if seconds_s < self._low_s:
            self.fail(
                f"{text} is too short: the minimum is {duration_text(self._low_s)}", param, ctx
            )
        if seconds_s > self._high_s:
            self.fail(
                f"{text} is too long: the maximum is {duration_text(self._high_s)}", param, ctx
            )
        return seconds_s

    def _seconds(
        self, text: str, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Convert a text; see `convert` for the error. 0 needs no unit."""
        number = _number(text)
        if number is None:
            try:
                return parse_duration(
                    re.sub(r"^([0-9]{1,6})d", lambda d: f"{int(d[1]) * 24}h", text)
                )
            except InvalidRequest:
                self.fail(f"{text!r} is not a duration: write 10s, 1m30s or 7d", param, ctx)
        if not self._bare and number:
            self.fail(f"{text!r} has no unit: write {text}s", param, ctx)
        return number


def _number(text: str) -> float | None:
    """Return the value of a plain number; None for any other text."""
    try:
        number = float(text)
    except ValueError:
        return None
    return number if math.isfinite(number) else None


#: For new options, which require a unit.
DURATION: Final = Duration()


def age_text(age_s: float) -> str:
    """Return an age, such as "5s old"; "of unknown age" if it is infinite."""
    return "of unknown age" if math.isinf(age_s) else f"{duration_text(age_s)} old"
