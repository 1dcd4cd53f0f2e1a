"""Entries with intentions that name a datacenter.

In views that version 0.5 has saved or sent, `Sources` of such an entry names no datacenter, and
`_EXACT` has the real sources.
"""

from typing import Final

from msgspec.structs import replace

from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.model import ConfigEntry

_EXACT: Final = "RaftregSources"


def names_peer(entry: ConfigEntry) -> bool:
    """Return whether an entry, valid or not, has an intention that names a datacenter."""
    sources = entry.body.get("Sources") if entry.kind == SERVICE_INTENTIONS else None
    return isinstance(sources, list) and any(
        isinstance(each, dict) and each.get("Peer") for each in sources
    )


def from_view(entry: ConfigEntry) -> ConfigEntry:
    """Return an entry of a view with its real sources."""
    if entry.kind != SERVICE_INTENTIONS or _EXACT not in entry.body:
        return entry
    body = dict(entry.body)
    body["Sources"] = body.pop(_EXACT)
    return replace(entry, body=body)
