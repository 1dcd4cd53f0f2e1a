"""Outside services in `terminating-gateway` entries, and the rule that they keep their TLS. Pure.

The entry named `external` lists a service with or without TLS. Any other entry, as from Consul,
lists only the services for which it demands TLS. `raftreg.mesh.outside` says how they are called.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from raftreg.core.changes import fold
from raftreg.core.config.common_rules import WILDCARD, is_http
from raftreg.core.config.entries import PROXY_DEFAULTS, SERVICE_DEFAULTS, TERMINATING_GATEWAY
from raftreg.core.config.entries.gateway_effects import EXTERNAL
from raftreg.core.config.entries.gateways import LinkedService, TerminatingGateway
from raftreg.core.config.entry_table import CHAIN_KINDS, ConfigTable, Key, reference_fields
from raftreg.core.results import Refused, quoted
from raftreg.model import ConfigEntry

if TYPE_CHECKING:  # commands need no catalog
    from raftreg.core.catalog.table import Catalog

_TLS_FIELDS: Final = ("SNI", "CAFile", "CertFile")
_ELSEWHERE: Final = ("Datacenter", "Datacenters", "Peer", "SamenessGroup")


def wants_tls(linked: LinkedService) -> bool:
    """Return whether the entry of a service has a setting of TLS."""
    return any(map(linked.get, _TLS_FIELDS))


def listed_services(entries: ConfigTable) -> dict[str, LinkedService]:
    """Return the outside services by their folded names. `*` lists nothing."""
    return _listed(_gateways(entries))


def _gateways(entries: ConfigTable) -> dict[str, TerminatingGateway | None]:
    names = entries.names(TERMINATING_GATEWAY)
    return {name: entries.body(TERMINATING_GATEWAY, name) for name in names}


def _listed(gateways: Mapping[str, TerminatingGateway | None]) -> dict[str, LinkedService]:
    """Of several listings of a service, one with `SNI` wins, then TLS, then that of `external`."""
    found = [
        ((bool(each.get("SNI")), wants_tls(each), gateway == EXTERNAL), each)
        for gateway, entry in gateways.items()
        for each in (entry.get("Services", ()) if entry else ())
        if (gateway == EXTERNAL or wants_tls(each)) and each.get("Name") != WILDCARD
    ]
    found.sort(key=lambda pair: pair[0])
    return {fold(each.get("Name", "")): each for _, each in found}


def diversions(entries: ConfigTable) -> dict[str, set[str]]:
    """Return the other services to which the entries of a service lead; "" for a datacenter."""
    found: dict[str, set[str]] = {}
    for kind in CHAIN_KINDS:
        for entry in entries.of_kind(kind):
            if others := _leads_to(entries, entry):
                found.setdefault(entry.name, set()).update(others)
    return found


def _leads_to(entries: ConfigTable, entry: ConfigEntry) -> set[str]:
    found = set()
    for _, place in reference_fields(entry) if entries.body(entry.kind, entry.name) else ():
        if any(map(place.get, _ELSEWHERE)):
            found.add("")
        elif fold(place.get("Service") or entry.name) != fold(entry.name):
            found.add(place["Service"])
    return found


def diverted_by(entries: ConfigTable, service: str) -> str:
    """Name an entry that would send the calls to a service elsewhere; "" if there is none."""
    for kind in CHAIN_KINDS:
        spelled = (entries.get((kind, name)) for name in entries.spellings(kind, service))
        if any(entry and _leads_to(entries, entry) for entry in spelled):
            return f"its {kind}"
    defaults: dict[str, Any] = {
        SERVICE_DEFAULTS: entries.defaults(service),
        PROXY_DEFAULTS: entries.proxy_defaults(),
    }
    for kind, body in defaults.items():
        if (fallback := body.get("Raftreg", {}).get("Fallback")) is not None:
            is_diverted = any("Service" in step for step in fallback.get("Steps", ()))
            return f"the Fallback in {kind}" if is_diverted else ""
    return ""


def lost_tls(
    entries: ConfigTable, catalog: Catalog, rows: Mapping[Key, ConfigEntry | None]
) -> Refused | None:
    """Refuse valid new entries (None: a deletion) that would turn calls with TLS to plaintext."""
    changed: dict[str, Any] = {
        name: None if row is None else row.body
        for (kind, name), row in rows.items()
        if kind == TERMINATING_GATEWAY
    }
    if not changed:
        return None
    gateways = _gateways(entries)
    after = _listed(gateways | changed)
    for name, linked in _listed(gateways).items():
        if not wants_tls(linked) or wants_tls(after.get(name, {})):
            continue
        if next(catalog.iter_instances(name), None) is not None:
            remedy = f"deregister its instances first, as `raftreg external remove {name}` does"
        elif entry := diverted_by(entries, name):
            remedy = f"first change or delete {entry}, which sends them elsewhere"
        else:
            continue
        text = f"calls to {quoted(name)} would lose their TLS, and may have secrets: {remedy}"
        return Refused("conflict", text, 409)
    return None


def scheme_of(protocol: str, *, has_tls: bool) -> str:
    """Return the scheme in the URL of a service with a protocol."""
    if protocol == "grpc":
        return "grpcs" if has_tls else "grpc"
    return "https" if has_tls else "http" if is_http(protocol) else "tcp"
