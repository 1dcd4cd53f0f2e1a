"""The checker of programs that run under locks."""

import pytest

from jepsen_like.checkers.lock_programs import check_lock_programs
from jepsen_like.checkers.verdict import Valid
from tests.jepsen.script import Script


@pytest.mark.parametrize(
    ("limit", "runs", "valid"),
    [
        (1, [("a", 5, 9), ("a", 0, 4), ("b", 0, 9)], Valid.TRUE),
        (1, [("a", 3, 4), ("a", 0, 9)], Valid.FALSE),
        (2, [("a", 1, 2), ("a", 3, 4), ("a", 0, 9)], Valid.TRUE),
        (2, [("a", 1, 4), ("a", 3, 5), ("a", 0, 9)], Valid.FALSE),
        (1, [], Valid.UNKNOWN),
    ],
)
def test_no_more_programs_run_than_a_lock_admits(limit, runs, valid):
    script = Script()
    for key, first_s, last_s in runs:
        script.ok("run", 9, {"limit": limit, "first_s": first_s, "last_s": last_s}, key=key)
    assert check_lock_programs(script.events).valid is valid
    script.begin("run", 9, "a").info()
    assert check_lock_programs(script.events).valid is not Valid.TRUE
