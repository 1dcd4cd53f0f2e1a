"""Times as people type and read them, in the local zone."""

import re
from datetime import date, datetime, time, timedelta, timezone
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from raftreg.client.history.api import Moment

_FORMS: Final = "write 12:03, 10m, 2d, '2026-12-29 12:03' (year-month-day), or an index"
_AMOUNT: Final = r"(\d+(?:\.\d+)?) ?(ms|(?:sec|second|min|minute|hr|hour|day|week)s?|[smhdw]) ?"
_UNIT_S: Final = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
_DAYS_AGO: Final = {"": 0, "TODAY": 0, "YESTERDAY": 1}
_TIME: Final = (
    r"(\d{4}-\d\d-\d\d|TODAY|YESTERDAY)?"
    r"(?:(?:^|[ T])(\d\d?)(:\d\d(?::\d\d(?:[.,]\d+)?)?|(?= ?[AP]M))(?: ?([AP])M\b)?)?"
    r" ?(Z|[A-Z]{3,5}|(?:UTC|GMT)?[+-]\d\d?(?::?[0-5]\d)?)?"
)


def time_text(moment: datetime, now: datetime, *, round_up: bool = False) -> str:
    """Format a time with the local zone, and with its date unless that is today.

    `round_up` is for the beginning of records, so that the history has the printed second.
    """
    local = (moment + timedelta(microseconds=999_999 if round_up else 0)).astimezone()
    is_today = local.date() == now.astimezone().date()
    return local.strftime("%H:%M:%S %Z" if is_today else "%Y-%m-%d %H:%M:%S %Z")


def parse_moment(typed: str, now: datetime) -> Moment:
    """Convert a text to an index, a time ago, or a time with a zone.

    Raises:
        ValueError: The text is invalid or ambiguous; the message says what to type.
        OverflowError: A number is out of range.
    """
    text = " ".join(typed.split())
    if index := re.fullmatch(r"(?:index )?(0|[1-9][0-9]{0,17})", text):  # 0930 may be a time
        return int(index[1])
    if re.fullmatch(rf"now|-?({_AMOUNT})+(ago|old)?", text):
        parts = re.findall(_AMOUNT, text)
        seconds = (float(count) * _UNIT_S.get(unit, _UNIT_S[unit[0]]) for count, unit in parts)
        return timedelta(seconds=sum(seconds))
    found = re.fullmatch(_TIME, text.upper(), re.ASCII)
    if not found or not (found[1] or found[2]):
        raise ValueError(_FORMS)
    day, hour, rest, half, zone = found.groups("")
    offset = _offset(zone)
    try:
        naive = datetime.combine(_day(day, now.astimezone(offset)), _clock(hour, rest, half))
    except ValueError as error:
        raise ValueError(f"{error}; {_FORMS}") from None
    moment = naive.replace(tzinfo=offset) if offset else _local(naive, zone)
    if not day and moment > now:
        meant = f"{naive.date() - timedelta(days=1)} {text}"
        raise ValueError(
            f"that is still to come today (it is {time_text(now, now)}); "
            f"for yesterday write '{meant}'"
        )
    return moment


def _day(text: str, now: datetime) -> date:
    if text in _DAYS_AGO:
        return now.date() - timedelta(days=_DAYS_AGO[text])
    return date.fromisoformat(text)


def _clock(hour: str, rest: str, half: str) -> time:
    """Return a time of day. `half` is the first letter of AM or PM, or ""."""
    hours = int(hour or 0)
    if half:
        if not 1 <= hours <= 12:
            raise ValueError("hour must be in 1..12")
        hours = hours % 12 + (12 if half == "P" else 0)
    return time.fromisoformat(f"{hours:02}{rest}")


def _offset(zone: str) -> timezone | None:
    """Return the zone of UTC or an offset; None for another name, or for no zone."""
    found = re.fullmatch(r"(?:Z|UTC|GMT)?(?:([+-])([01]?\d)(?::?(\d\d))?)?", zone)
    if not zone or not found:
        return None
    sign, hours, minutes = found.groups("0")
    return timezone(timedelta(hours=int(hours), minutes=int(minutes)) * (-1 if sign == "-" else 1))


def _local(naive: datetime, zone: str) -> datetime:
    """Add the local zone to a time. A name such as CEST selects one of two repeated times."""
    both = sorted({naive.replace(fold=fold).astimezone() for fold in (0, 1)})
    real = [each for each in both if each.replace(tzinfo=None) == naive]
    named = [each for each in real if zone in ("", f"{each:%Z}".upper())]
    if len(named) == 1:
        return named[0]
    choices = " or ".join(f"'{naive} {each:%z}'" for each in both)
    if real and not named:
        raise ValueError(f"{zone} is not the local zone; write UTC or an offset, as in {choices}")
    raise ValueError(f"a clock change {'repeats' if real else 'skips'} that time; write {choices}")
