"""Finds services of HTTP/2 whose entries need decisions by call where `raftreg proxy` sees none.

That sidecar carries HTTP/2 and gRPC as TCP, so it decides once for each connection. Pure.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_INTENTIONS, SERVICE_ROUTER, SERVICE_SPLITTER
from raftreg.core.config.entry_table import ConfigTable
from raftreg.mesh.settings_reader import merged
from raftreg.schema.catalog.proxies import CONNECT_PROXY, HTTP2, OWN_SIDECAR


class PassedAsTcp(NamedTuple):
    """A service, one sidecar that carries it as TCP, and the consequence as a sentence."""

    service: str
    sidecar: str
    why: str


_OF_CALLERS: Final = {
    SERVICE_ROUTER: " Its service-router sees no paths or headers.",
    SERVICE_SPLITTER: " Its service-splitter divides connections, not calls.",
}


def passed_as_tcp(catalog: Catalog, entries: ConfigTable) -> Iterator[PassedAsTcp | None]:
    """Yield a service at most once for its callers, and once for its own sidecars.

    None marks a step of the search.
    """
    seen = set()
    for row in catalog.all_services():
        yield None
        checks = catalog.checks_of_instance(row.node, row.id) if row.kind == CONNECT_PROXY else ()
        if not any(each.notes == OWN_SIDECAR for each in checks):
            continue
        called = (each.get("DestinationName", "") for each in row.proxy.get("Upstreams") or ())
        own = row.proxy.get("DestinationServiceName", "")
        for name, lost in (*((each, _at_caller) for each in called), (own, _at_callee)):
            yield None
            if (fold(name), lost) not in seen:
                seen.add((fold(name), lost))
                if entries.protocol(name) in HTTP2 and (why := lost(entries, name)):
                    yield PassedAsTcp(name, f"{row.id} on {row.node}", why)


def _at_caller(entries: ConfigTable, service: str) -> str:
    return "All calls of a connection go to one instance, without retries or timeouts." + "".join(
        text for kind, text in _OF_CALLERS.items() if entries.of_service(kind, service) is not None
    )


def _at_callee(entries: ConfigTable, service: str) -> str:
    sources = (entries.of_service(SERVICE_INTENTIONS, service) or {}).get("Sources", ())
    if any(each.get("Permissions") for each in sources):
        return "Its intentions with Permissions deny every connection."
    blocks = entries.proxy_defaults().get("Raftreg"), entries.defaults(service).get("Raftreg")
    return "Its RateLimit counts connections, not calls." if "RateLimit" in merged(blocks) else ""
