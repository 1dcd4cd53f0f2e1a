"""Entries with intentions that name a datacenter, and their form for agents of version 0.4.

Those agents ignore `Peer`, so they would apply a source to the callers of all datacenters. In a
view, `Sources` therefore has only what is safe for all of them, and `_EXACT` has the real sources.
`intentions.without_peers` applies the same rule for sidecars and clients.
"""

from typing import Final

from msgspec.structs import replace

from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.model import ConfigEntry

_EXACT: Final = "RaftregSources"


def names_peer(entry: ConfigEntry) -> bool:
    """Return whether an entry, valid or not, has an intention that names a datacenter."""
    sources = entry.body.get("Sources") if entry.kind == SERVICE_INTENTIONS else None
    return isinstance(sources, list) and any(
        isinstance(each, dict) and each.get("Peer") for each in sources
    )


def to_view(entry: ConfigEntry) -> ConfigEntry:
    """Return an entry as agents receive and save it.

    A source with `Peer` is left out if it allows all calls. Otherwise it denies its name.
    """
    if not names_peer(entry):
        return entry
    exact = entry.body["Sources"]
    limited = (each for each in exact if each.get("Peer") and each.get("Action") != "allow")
    denied = {fold(each["Name"]): {"Name": each["Name"], "Action": "deny"} for each in limited}
    kept = [each for each in exact if not each.get("Peer") and fold(each["Name"]) not in denied]
    return replace(entry, body={**entry.body, "Sources": [*denied.values(), *kept], _EXACT: exact})


def from_view(entry: ConfigEntry) -> ConfigEntry:
    """Return the entry of which `to_view` has made this one."""
    if entry.kind != SERVICE_INTENTIONS or _EXACT not in entry.body:
        return entry
    body = dict(entry.body)
    body["Sources"] = body.pop(_EXACT)
    return replace(entry, body=body)
