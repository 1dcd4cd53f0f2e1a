"""Hours of the week, such as "Mon-Fri 09:00-15:00" or "Sun-Thu 22:00-04:00". Pure."""

import re
from datetime import datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

import msgspec

from raftreg.errors import InvalidRequest

_DAYS: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_DAY: Final = "|".join(_DAYS)
_TIME: Final = r"([01]\d|2[0-3]):([0-5]\d)"
_FORMAT: Final = re.compile(rf"({_DAY})(?:-({_DAY}))? {_TIME}-{_TIME}", re.ASCII)


class Hours(msgspec.Struct, frozen=True):
    """A span of time on some days. A span that ends before its begin ends on the next day."""

    days: frozenset[int]
    begin: timedelta
    end: timedelta

    def include(self, moment: datetime) -> bool:
        """Return whether a local time is within the hours."""
        time = timedelta(hours=moment.hour, minutes=moment.minute)
        today, yesterday = moment.weekday(), (moment.weekday() - 1) % 7
        if self.begin < self.end:
            return today in self.days and self.begin <= time < self.end
        late = today in self.days and time >= self.begin
        return late or (yesterday in self.days and time < self.end)


def parse_hours(text: str) -> Hours:
    """Parse the hours.

    Raises:
        InvalidRequest: They are malformed.
    """
    found = _FORMAT.fullmatch(text)
    if found is None:
        raise InvalidRequest(f'Hours: write them as "Mon-Fri 09:00-15:00", not {text[:64]!r}')
    first, last = _DAYS.index(found[1]), _DAYS.index(found[2] or found[1])
    days = frozenset((first + each) % 7 for each in range((last - first) % 7 + 1))
    begin, end = (timedelta(hours=int(found[at]), minutes=int(found[at + 1])) for at in (3, 5))
    return Hours(days, begin, end)


def time_zone(name: str) -> ZoneInfo:
    """Return a time zone.

    Raises:
        InvalidRequest: It is unknown on this host.
    """
    try:
        return ZoneInfo(name)
    except (ValueError, OSError, KeyError) as error:  # KeyError: ZoneInfoNotFoundError
        raise InvalidRequest(f"TimeZone: {name[:64]!r} is not known") from error
