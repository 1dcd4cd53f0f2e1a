"""Entries with intentions that name a datacenter.

In views that version 0.5 has saved or sent, `Sources` of such an entry names no datacenter, and
`_EXACT` has the real sources.
"""

from typing import Final

from msgspec.structs import replace

from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.model import ConfigEntry

_EXACT: Final = "RaftregSources"


def from_view(entry: ConfigEntry) -> ConfigEntry:
    """Return an entry of a view with its real sources."""
    if entry.kind != SERVICE_INTENTIONS or _EXACT not in entry.body:
        return entry
    body = dict(entry.body)
    body["Sources"] = body.pop(_EXACT)
    return replace(entry, body=body)
