"""The output of a check in the list of problems."""

import pytest

from raftreg.server.catalog.problems import short_output


@pytest.mark.parametrize(
    ("output", "shown"),
    [
        ("a\n  b", "a b"),
        ("x" * 100, "x" * 100),
        ("x" * 101, "x" * 99 + "…"),
        ("x" * 85 + " Address already in use", "x" * 85 + " Address…"),
        ("x" * 91 + " Address already", "x" * 91 + " Address…"),
    ],
)
def test_a_long_output_ends_after_a_word(output, shown):
    assert short_output(output) == shown
