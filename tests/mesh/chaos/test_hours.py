"""Hours of the week."""

from datetime import datetime

import pytest

from raftreg.errors import InvalidRequest
from raftreg.mesh.chaos.hours import parse_hours, time_zone


@pytest.mark.parametrize(
    ("text", "moment", "included"),
    [  # 2026-06-01 was a Monday
        ("Mon-Fri 09:00-15:00", "2026-06-01 09:00", True),
        ("Mon-Fri 09:00-15:00", "2026-06-01 15:00", False),
        ("Mon-Fri 09:00-15:00", "2026-06-06 12:00", False),
        ("Sat-Mon 00:00-23:59", "2026-06-07 12:00", True),
        ("Sat-Mon 00:00-23:59", "2026-06-02 12:00", False),
        ("Sun-Thu 22:00-04:00", "2026-06-05 03:59", True),  # the night after Thursday
        ("Sun-Thu 22:00-04:00", "2026-06-05 22:00", False),
        ("Sun-Thu 22:00-04:00", "2026-06-07 03:00", False),
        ("Wed 10:00-11:00", "2026-06-03 10:30", True),
    ],
)
def test_hours_include_a_moment(text, moment, included):
    """Spans may cross midnight and the end of the week."""
    assert parse_hours(text).include(datetime.fromisoformat(moment)) is included


@pytest.mark.parametrize(
    "text", ["", "Mon", "mon 09:00-15:00", "Mon 9:00-15:00", "Mon 24:00-25:00"]
)
def test_malformed_hours_are_refused(text):
    """The error shows the format."""
    with pytest.raises(InvalidRequest, match="Mon-Fri 09:00-15:00"):
        parse_hours(text)


def test_an_unknown_time_zone_is_refused():
    """Also a name that would leave the directory of zones."""
    for name in ("Mars/Base", "../../etc/passwd", "", "/etc/passwd"):
        with pytest.raises(InvalidRequest):
            time_zone(name)
