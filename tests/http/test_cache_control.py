"""Tests of `Cache-Control`: the accepted ages."""

import pytest

from raftreg.errors import InvalidRequest
from raftreg.http.cache_control import NO_CONTROL, read_cache_control


@pytest.mark.parametrize(
    ("text", "takes", "refuses"),
    [
        ("", [0.0, 1e9], []),
        ("no-cache, private", [0.0, 1e9], []),
        ("max-age=30", [0.0, 30.0], [30.1]),
        ("Max-Age=30 , stale-if-error=60", [30.0], [31.0]),
        ("max-age=0", [], [0.0]),
        ("must-revalidate", [], [0.0]),
        ("max-age=30, must-revalidate", [], [0.0]),
    ],
)
def test_ages_that_are_taken(text: str, takes: list[float], refuses: list[float]) -> None:
    """`max-age` bounds the age; 0 and `must-revalidate` want a server's answer."""
    control = read_cache_control(text)
    assert all(control.accepts(age_s) for age_s in takes)
    assert not any(control.accepts(age_s) for age_s in refuses)


def test_ages_accepted_without_a_server() -> None:
    """`stale-if-error` alone limits the age if no server responds."""
    control = read_cache_control("max-age=0, stale-if-error=60")
    assert (control.accepts_if_error(60.0), control.accepts_if_error(60.1)) == (True, False)
    assert not NO_CONTROL.accepts_if_error(0.0)


@pytest.mark.parametrize(
    "text", ["max-age=", "max-age=x", "max-age=-1", "stale-if-error=1.5", "max-age=99999999999"]
)
def test_numbers_that_are_none(text: str) -> None:
    """Are refused in Consul's words."""
    with pytest.raises(InvalidRequest, match=r"Invalid Cache-Control header\."):
        read_cache_control(text)
