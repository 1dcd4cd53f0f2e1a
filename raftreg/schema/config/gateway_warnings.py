"""Warnings about the parts of ingress and terminating gateways that have no effect. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Any, Final

from raftreg.core.config.common_rules import WILDCARD
from raftreg.core.config.entries import INGRESS_GATEWAY, TERMINATING_GATEWAY
from raftreg.core.config.entries.gateway_effects import EDGE_MARK, EXTERNAL, closed_because
from raftreg.core.config.entries.gateways import IngressGateway, TerminatingGateway

_ROUTER: Final = "a service-router"
_BULKHEAD: Final = "Raftreg.Bulkhead in service-defaults"
#: Fields of an ingress gateway and of its services without effect, with their replacement.
_REPLACEMENTS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "Defaults": "UpstreamConfig.Defaults in the service-defaults of the edge",
        "RequestHeaders": _ROUTER,
        "ResponseHeaders": _ROUTER,
        "MaxConnections": _BULKHEAD,
        "MaxPendingRequests": _BULKHEAD,
        "MaxConcurrentRequests": _BULKHEAD,
        "PassiveHealthCheck": "Raftreg.Outlier in service-defaults",
    }
)


def of_ingress(name: str, entry: IngressGateway) -> Iterator[str]:
    """Describe when an ingress-gateway entry has an effect, and which parts have none."""
    if EDGE_MARK not in entry.get("Meta", {}):  # `status` reports a missing edge otherwise
        yield f"{INGRESS_GATEWAY} has an effect only while `raftreg edge run --name {name}` runs."
    places: list[Mapping[str, Any]] = [entry]
    for listener in entry.get("Listeners", ()):
        port, services = listener.get("Port", 0), listener.get("Services", [])
        places += services
        if why := closed_because(entry, listener):
            yield f"{INGRESS_GATEWAY}: port {port} stays closed: {why}."
        elif any(each.get("Name") == WILDCARD for each in services):
            yield f"{INGRESS_GATEWAY}: the service * at port {port} is not exposed: name each one."
    for field, instead in _REPLACEMENTS.items():
        if any(place.get(field) for place in places):
            yield f"{INGRESS_GATEWAY}: {field} has no effect; {instead} does that."


def of_terminating(name: str, entry: TerminatingGateway) -> Iterator[str]:
    """Describe the parts of a terminating-gateway entry that have no effect, or stop calls."""
    if name != EXTERNAL:
        yield (
            f"{TERMINATING_GATEWAY} is stored, but only the entry named {EXTERNAL} has an effect: "
            "`raftreg external add` lists a service there."
        )
        return
    for linked in entry.get("Services", ()):
        if (service := linked.get("Name")) == WILDCARD:
            yield f"{TERMINATING_GATEWAY}: the service * lists nothing: name each one."
        elif not linked.get("SNI") and (linked.get("CAFile") or linked.get("CertFile")):
            yield (
                f"{TERMINATING_GATEWAY}: {service} gets no calls: it has files for TLS, but no SNI "
                "to verify."
            )
