"""Dates of registry indexes.

Rows have an index, but no date. The leader therefore writes the same configuration entry once a
day. The history of entries keeps the index and the date of its last 100 versions.
"""

from typing import Final

from raftreg.core import reads
from raftreg.core.commands import ConfigSet
from raftreg.core.config.entry_history import Stamp
from raftreg.core.state import State
from raftreg.model import ConfigEntry

#: Key of the entry. `/v1/config` does not show it.
DATES: Final = ("raftreg-dates", "today")
DAY_MS: Final = 86_400_000


def next_date(state: State, now_ms: int) -> ConfigSet | None:
    """Return the command that dates the present index; None if the last date is of today."""
    entry, day = state.config.get(DATES), now_ms // DAY_MS
    if entry is not None and entry.body.get("Day") == day:
        return None
    kind, name = DATES
    return ConfigSet(
        entry=ConfigEntry(kind=kind, name=name, body={"Day": day}),
        stamp=Stamp(written_ms=now_ms),
    )


def index_at(state: State, at_ms: int) -> int | None:
    """Return an index that the registry had at a time or before; None if none is known.

    Rows with this ModifyIndex, or a lower one, have not changed since that time.
    """
    dated = (
        version.revision
        for version in reads.config_versions(state, *DATES).value
        if 0 < version.stamp.written_ms <= at_ms
    )
    return max(dated, default=None)
