"""The demo tells why calls have failed."""

from raftreg_cli.demo.calls import errors_text


def test_equal_errors_share_a_line() -> None:
    """The text has the number of errors, and the times of the first and the last one."""
    failures = [(1.0, "refused"), (2.0, "breaker open"), (2.5, "breaker open")]
    assert errors_text(failures, 10.0).split("\n") == [
        "",
        "1 from 9.0 to 9.0 s ago: refused",
        "2 from 8.0 to 7.5 s ago: breaker open",
    ]
    assert not errors_text([], 10.0)
