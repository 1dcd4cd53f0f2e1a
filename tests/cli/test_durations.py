"""Durations on the command line."""

import click
import pytest

from raftreg.wording import duration_text
from raftreg_cli.durations import Duration


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("10s", 10.0), ("1m30s", 90.0), ("250ms", 0.25), ("2h", 7200.0), (" 5s ", 5.0), ("0", 0.0)],
)
def test_a_duration_has_its_unit(text: str, seconds: float) -> None:
    """The notation is Go's. Only 0 needs no unit."""
    assert Duration().convert(text, None, None) == seconds


def test_a_bare_number_is_seconds_only_where_it_always_was() -> None:
    """Scripts that write `--timeout 3` work on; elsewhere the unit is asked for."""
    assert Duration(bare=True).convert("1.5", None, None) == 1.5
    with pytest.raises(click.BadParameter, match="'10' has no unit: write 10s"):
        Duration().convert("10", None, None)


@pytest.mark.parametrize(
    ("kind", "text", "said"),
    [
        (Duration(), "soon", "not a duration: write 10s, 1m30s or 7d"),
        (Duration(), "10 s", "not a duration"),
        (Duration(bare=True), "nan", "not a duration"),
        (Duration(bare=True), "inf", "not a duration"),
        (Duration(), "-5s", "too short: the minimum is 0s"),
        (Duration(above_zero=True), "0s", "write more than 0s"),
        (Duration(10, 86_400), "9s", "the minimum is 10s"),
        (Duration(10, 86_400), "25h", "the maximum is 1d"),
    ],
)
def test_errors_show_the_notation(kind: Duration, text: str, said: str) -> None:
    """Malformed durations and those out of range are refused."""
    with pytest.raises(click.BadParameter, match=said):
        kind.convert(text, None, None)


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0, "0s"), (0.25, "250ms"), (28.4, "28s"), (90, "1m30s"), (3600, "1h"), (950_400, "11d")],
)
def test_for_people_two_units_are_enough(seconds: float, text: str) -> None:
    """Ages and limits in messages."""
    assert duration_text(seconds) == text
