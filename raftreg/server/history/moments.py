"""Moments in requests, and the indexes that they stand for."""

import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

import msgspec

from raftreg.core.history.records import Part
from raftreg.core.results import quoted
from raftreg.durations import parse_duration, timestamp
from raftreg.errors import Gone, InvalidRequest
from raftreg.server.history.folder import Folder
from raftreg.server.history.table import between

#: A time may be this far ahead, as the client's clock may be.
_AHEAD_MS_MAX: Final = 60_000
_INDEX_DIGITS_MAX: Final = 18


class Present(msgspec.Struct, frozen=True):
    """The state from which a query looks back: its index, and that of its last restore."""

    index: int
    restored: int


class Moment(msgspec.Struct, frozen=True):
    """An index, or a time in milliseconds since the Unix epoch."""

    value: int
    is_time: bool = False

    def index(self, folder: Folder) -> int:
        """Return the index; 0 for a time before all records."""
        return folder.index_at(self.value) if self.is_time else self.value

    def check_reached(self, newest: int, *, is_end: bool = False) -> None:
        """Raise `InvalidRequest` for an index above the newest one.

        The end of a range may be higher, unless its digits look like a time.
        """
        if self.is_time or self.value <= newest:
            return
        meant = _time_in_digits(str(self.value))
        if meant or not is_end:
            advice = meant and f"; for a time write '{meant:%Y-%m-%dT%H:%M:%SZ}'"
            raise InvalidRequest(f"there is no index {self.value} yet{advice or ''}")

    def past_index(self, folder: Folder, part: Part, present: Present) -> int:
        """Return the index for a read of the past.

        Raises:
            InvalidRequest: The index is not reached yet.
            Gone: The moment lies before the oldest record, a restore or a recovery.
        """
        self.check_reached(present.index)
        index, spans = min(self.index(folder), present.index), folder.files[part].head.spans
        if not spans:
            raise Gone("history has no records yet")
        begin, begin_ms, why = spans[0].after, spans[0].from_ms, ""
        if present.restored > begin:
            begin, why = present.restored, ", when the registry was restored"
            where = between((begin, -1), (begin + 1, -1))
            restore, _ = folder.files["other"].table.select(where, "by_place", "idx", 1)
            later = (each.from_ms for each in spans if each.after >= begin)
            begin_ms = restore[0][0].time_ms if restore else next(later, folder.now_ms)
        if index < begin:
            raise Gone(f"history begins at {timestamp(begin_ms)} (index {begin}){why}")
        return index


def _time_in_digits(digits: str) -> datetime | None:
    """Read digits as a Unix time in seconds or smaller units, or as 20270102[1203[00]]."""
    if re.fullmatch(r"1\d{9}(\d{3})*", digits):
        return datetime.fromtimestamp(int(digits[:10]), UTC)
    if re.fullmatch(r"20\d{6}(\d{4}|\d{6})?", digits):
        with suppress(ValueError):
            return datetime.fromisoformat(f"{digits[:8]}T{digits[8:] or '00'}Z")
    return None


def parse_moment(text: str, now_ms: int) -> Moment:
    """Parse an index, a time by RFC 3339, or a duration before now.

    Raises:
        InvalidRequest: The text is none of these, or the time lies in the future.
    """
    if text.isascii() and text.isdigit() and len(text) <= _INDEX_DIGITS_MAX:
        return Moment(int(text))
    time_ms = None
    with suppress(InvalidRequest):
        time_ms = now_ms - round(parse_duration(text) * 1000)
    with suppress(ValueError, OverflowError):
        # The plus sign of a zone becomes a space unless the client has escaped it.
        time = datetime.fromisoformat(text[:11].upper() + text[11:].upper().replace(" ", "+"))
        time_ms = round(time.timestamp() * 1000) if time.tzinfo else None
    if time_ms is None:
        raise InvalidRequest(
            f"Invalid time {quoted(text)}: give an index, a duration such as 10m, or a time with "
            "its zone such as 2026-12-29T12:03:00Z"
        )
    if time_ms > now_ms + _AHEAD_MS_MAX:
        raise InvalidRequest(f"{quoted(text)} lies in the future: it is {timestamp(now_ms)} here")
    return Moment(time_ms, is_time=True)
