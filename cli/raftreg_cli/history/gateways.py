"""The part of `raftreg why` about edges and outside services."""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec

from raftreg.client.options import Consistency, Read
from raftreg.core.changes import fold
from raftreg.core.config.common_rules import WILDCARD
from raftreg.core.config.entries import INGRESS_GATEWAY
from raftreg.core.config.entries.gateway_effects import EDGE_MARK
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.wording import listed
from raftreg_cli.call import Call
from raftreg_cli.edge.plan import Site, sites_of
from raftreg_cli.external.listing import described, outside_services

#: `why` also works without a leader.
_STALE: Final = Read(consistency=Consistency.STALE)
_CHECKS: Final = {
    "unchecked": "It has no check.",
    "no instance": "It has no instance.",
    "critical": "Its check is critical. Servers run it; by default, callers still try the service.",
}


class Gateways(NamedTuple):
    """The `sites` that lead to a service or that it serves; its outside row and entry."""

    sites: tuple[Site, ...] = ()
    outside: dict[str, Any] | None = None
    linked: LinkedService | None = None

    def json(self) -> dict[str, Any]:
        """Return the fields for the output in JSON."""
        return {"Sites": msgspec.to_builtins(self.sites), "Outside": self.outside}

    def lines(self) -> Iterator[str]:
        """Yield the lines for the output as text."""
        places: dict[tuple[str, int, str, str], list[str]] = {}
        for site in self.sites:
            key = site.edge, site.port, site.service, site.closed
            places.setdefault(key, []).append(site.host or "TCP connections")
        for (edge, port, service, closed), hosts in places.items():
            verb, why = ("does not send", f": {closed}") if closed else ("sends", "")
            yield f"At port {port}, the edge {edge!r} {verb} {listed(hosts)} to {service}{why}."
        if (found := self.outside) is not None:
            urls, status = listed(found["URLs"]), found["Status"]
            yield f"It is an outside service{urls and ' at '}{urls}."
            if urls.startswith("https:"):
                roots = found["Trust"] or "the system's roots"
                yield f"Callers' sidecars verify its certificate against {roots}."
            yield _CHECKS.get(status, f"Its check has the status {status}.")
            callers = [each for each in found["Callers"] if each != WILDCARD]
            if WILDCARD in found["Callers"]:
                yield "Every service may call it, unless an intention denies it by name."
            else:
                yield f"{'Only ' + ', '.join(callers) if callers else 'No service'} may call it."


async def gateways_of(call: Call, service: str) -> Gateways:
    """Return the roles of a service, as far as the token may read the entries of gateways.

    Raises:
        RaftregError: They can't be read.
    """
    name, sites, outside = fold(service), list[Site](), None
    for entry in await call.get(f"/v1/config/{INGRESS_GATEWAY}", **_STALE.params()):
        own = [s for s in sites_of(entry["Name"], entry) if name in (fold(s.edge), fold(s.service))]
        if own and await _is_in_use(call, entry):
            sites += own
    if linked := (await outside_services(call, _STALE)).get(name):
        [outside] = await described(call, [linked], _STALE)
    return Gateways(tuple(sites), outside, linked)


async def _is_in_use(call: Call, entry: dict[str, Any]) -> bool:
    """Return whether `edge add` wrote an entry, or its edge is registered."""
    if EDGE_MARK in (entry.get("Meta") or {}):
        return True
    rows = await call.client.health.service(entry["Name"], read=_STALE)
    return any(each.service.kind == INGRESS_GATEWAY for each in rows)
