"""Intentions by which raftreg denies the calls that Consul denies. Pure."""

from collections.abc import Sequence
from typing import Final

from raftreg.core.config.common_rules import WILDCARD
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg_cli.migration.importing.objects import Row

_OTHERS: Final = {"Name": WILDCARD, "Action": "deny"}
_OTHER_REQUESTS: Final = {"Action": "deny", "HTTP": {"PathPrefix": "/"}}


def with_default_deny(entries: Sequence[Row]) -> list[Row]:
    """Return the entries of a Consul that denies by default, with that default as intentions.

    `* => *` denies the calls that no intention covers. A request that meets no permission gets the
    default in Consul, but the next intention here. If that may allow, a last permission is added.
    """
    own = {row["Name"]: row for row in entries if row["Kind"] == SERVICE_INTENTIONS}
    shared = list(own.get(WILDCARD, {}).get("Sources") or ())
    for name, row in own.items():
        sources = row.get("Sources") or ()
        own[name] = {**row, "Sources": [_closed(each, [*sources, *shared]) for each in sources]}
    if not any(each["Name"] == WILDCARD and not each.get("Peer") for each in shared):
        row = own.get(WILDCARD, {"Kind": SERVICE_INTENTIONS, "Name": WILDCARD})
        own[WILDCARD] = {**row, "Sources": [*shared, _OTHERS]}
    return [*(row for row in entries if row["Kind"] != SERVICE_INTENTIONS), *own.values()]


def _closed(source: Row, others: Sequence[Row]) -> Row:
    covering = (
        it for it in others if it is not source and it["Name"] in (source["Name"], WILDCARD)
    )
    if not source.get("Permissions") or all(each.get("Action") == "deny" for each in covering):
        return source
    return {**source, "Permissions": [*source["Permissions"], _OTHER_REQUESTS]}


def stand_in(entry: Row) -> Row | None:
    """Return the entry that denies all calls, for intentions that raftreg can't have.

    None for another kind, and for intentions that deny nothing.
    """
    if entry["Kind"] != SERVICE_INTENTIONS:
        return None
    sources = entry.get("Sources") or ()
    if not entry.get("JWT") and all(each.get("Action") == "allow" for each in sources):
        return None
    return {"Kind": SERVICE_INTENTIONS, "Name": entry["Name"], "Sources": [_OTHERS]}
