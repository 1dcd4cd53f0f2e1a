"""Names that a client can't write in a DNS question."""

import pytest
from structlog.testing import capture_logs

from raftreg.dns.labels import label_fault
from raftreg.dns.name_warnings import NameWarnings


@pytest.mark.parametrize("name", ["web", "Web-2", "a_b", "x" * 63, "0"])
def test_names_that_work(name: str) -> None:
    """Letters, digits, hyphens; and underscores, which resolvers pass on."""
    assert label_fault(name) == ""


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("my web", "' ' does not fit"),
        ("web.api", "'.' does not fit"),
        ("größe", "'ö' does not fit"),
        ("a/b", "'/' does not fit"),
        ("x" * 64, "at most 63 bytes"),
        ("\ud800", "does not fit"),
    ],
)
def test_names_that_do_not(name: str, reason: str) -> None:
    """The reason names the character."""
    assert reason in label_fault(name)


def test_each_name_is_told_once() -> None:
    """However often it is registered."""
    warnings = NameWarnings()
    with capture_logs() as logs:
        for _ in range(3):
            for name in ("my web", "web", "", "a.b"):
                warnings.look_at(name)
    assert [(line["log_level"], line["service"]) for line in logs] == [
        ("warning", "my web"),
        ("warning", "a.b"),
    ]
