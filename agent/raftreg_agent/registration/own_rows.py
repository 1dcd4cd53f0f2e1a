"""The rows that an agent makes by itself: its node, its server's metadata, maintenance checks."""

from raftreg.config import AgentSettings
from raftreg.model import (
    FORGET_AFTER_META,
    NODE_MAINTENANCE,
    REPLACES_META,
    SERVICE_MAINTENANCE_PREFIX,
    Node,
    Status,
)
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg.schema.servers import HTTP_META, HTTPS_META
from raftreg.version import CONSUL_API_VERSION

#: Node metadata with `metrics_port`.
METRICS_PORT_META = "raftreg-metrics-port"


def node_row(settings: AgentSettings, node_id: str) -> Node:
    """Build the catalog entry of this host."""
    address = settings.address
    places = {"lan": address, "wan": settings.advertise_wan or address}
    by_family = {f"{tag}_ipv{6 if ':' in host else 4}": host for tag, host in places.items()}
    own = {REPLACES_META: "consul"} if settings.replace_consul else {}
    if settings.forget_after_s is not None:
        own[FORGET_AFTER_META] = f"{settings.forget_after_s:g}"
    if settings.metrics_hosts:
        own[METRICS_PORT_META] = str(settings.metrics_port)
    return Node(
        name=settings.node,
        id=node_id,
        address=address,
        datacenter=settings.datacenter,
        tagged_addresses=places | by_family,
        meta={**settings.node_meta, **own, "consul-network-segment": ""},
    )


def server_meta(settings: AgentSettings) -> dict[str, str]:
    """Build the metadata of the instance that represents this server."""
    https = {HTTPS_META: settings.public_https} if settings.public_https else {}
    return {HTTP_META: settings.public_http, **https, "version": CONSUL_API_VERSION}


def maintenance_check(service_id: str, reason: str) -> CheckDefinition:
    """Build the critical check that marks maintenance. No runner probes it."""
    what = "service" if service_id else "node"
    return CheckDefinition(
        check_id=SERVICE_MAINTENANCE_PREFIX + service_id if service_id else NODE_MAINTENANCE,
        name=f"{what.title()} Maintenance Mode",
        kind=CheckKind.TTL,
        service_id=service_id,
        notes=reason
        or f"Maintenance mode is enabled for this {what}, but no reason was provided. "
        "This is a default message.",
        status=Status.CRITICAL,
    )
