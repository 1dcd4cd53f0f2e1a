"""Describes outside services, for `raftreg external list` and `raftreg why`."""

from collections.abc import Collection, Sequence
from typing import Any, Final

from raftreg.client.options import Read, segment
from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_DEFAULTS, SERVICE_INTENTIONS, TERMINATING_GATEWAY
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.core.config.outside_services import listed_services, scheme_of
from raftreg_cli.call import Call
from raftreg_cli.config import editing
from raftreg_cli.config.draft import Draft, Json
from raftreg_cli.external import plan
from raftreg_cli.permissions import denied

_STATUSES: Final = ("critical", "warning", "passing")
#: Up to this many services are read by name: a list costs a server more than a few requests.
BY_NAME_MAX: Final = 8
#: Stands for the health entries of a service, beside the kinds of its configuration entries.
_HEALTH: Final = "health"
#: What was read, by the kind and the folded name of a service.
_Known = dict[tuple[str, str], Any]


async def outside_services(call: Call, read: Read) -> dict[str, LinkedService]:
    """Return `listed_services` of the entries that the token may read."""
    found = await call.get(f"/v1/config/{TERMINATING_GATEWAY}", **read.params())
    draft = Draft({(TERMINATING_GATEWAY, each["Name"]): each for each in found})
    return dict(sorted(listed_services(draft.table()).items()))


async def described(call: Call, services: Collection[LinkedService], read: Read) -> list[Json]:
    """Return URLs, health and callers of listed services.

    Raises:
        Forbidden: The token may not read the entries or the instances of a service.
    """
    names = [fold(each["Name"]) for each in services]
    known = await _from_lists(call, names, read) if len(names) > BY_NAME_MAX else {}

    async def get(kind: str, name: str) -> Any:
        if (key := (kind, fold(name))) not in known:
            known[key] = await (
                call.get(f"/v1/health/service/{segment(name)}", **read.params())
                if kind == _HEALTH
                else editing.entry_of(call, kind, name, read)
            )
        return known[key]

    found = []
    for linked in services:
        draft = Draft({key: await get(*key) for key in editing.keys_of(linked["Name"])})
        found.append(_description(linked, draft, await get(_HEALTH, linked["Name"])))
    return found


async def _from_lists(call: Call, names: Sequence[str], read: Read) -> _Known:
    """Read the entries and instances of many services, in a few requests.

    A list hides rows silently. So a row counts as missing only if the token may read it. Otherwise
    the result has no key for it, and the read by name reports the missing permission.
    """
    only = editing.name_filter(names)
    known: _Known = {}
    for kind in (SERVICE_DEFAULTS, SERVICE_INTENTIONS):
        for entry in await call.get(f"/v1/config/{kind}", **read.params(filter=only)):
            known[kind, fold(entry["Name"])] = entry
    for row in await call.services(**read.params(filter=only), instances=""):
        known.setdefault((_HEALTH, fold(row["Name"])), []).extend(row["Instances"])
    missing = {
        (resource, name): (kind, name)
        for name in names
        for kind, resource in ((SERVICE_DEFAULTS, "service"), (SERVICE_INTENTIONS, "intention"))
        if (kind, name) not in known
    }
    absent = {name for name in names if (_HEALTH, name) not in known}
    if call.client.was_filtered or not call.client.present_token():  # only tokens are told
        for need in await denied(call.client, "read", missing):
            del missing[need]
        if absent:  # only this list has the services whose instances are on hidden nodes
            absent -= set(map(fold, await call.client.catalog.services(read=read)))
    return known | {(_HEALTH, name): [] for name in absent} | {key: {} for key in missing.values()}


def _description(linked: LinkedService, draft: Draft, rows: Sequence[Json]) -> Json:
    name = linked["Name"]
    scheme = scheme_of(draft.table().protocol(name), has_tls=bool(linked.get("SNI")))
    places = [(r["Service"]["Address"] or r["Node"]["Address"], r["Service"]["Port"]) for r in rows]
    seen = {check["Status"] for row in rows for check in row["Checks"]}
    return {
        "Name": name,
        "URLs": [str(plan.Target(scheme, *place)) for place in places],
        "Status": next((s for s in _STATUSES if s in seen), "unchecked" if rows else "no instance"),
        "Callers": plan.callers_of(draft, name),
        "Trust": linked.get("CAFile", ""),
    }
