"""Types of all kinds of configuration entries.

Names and meanings are Consul's
(https://developer.hashicorp.com/consul/docs/connect/config-entries). `raftreg.schema.config.body`
parses request bodies by these types, `raftreg.core` validates entries from the log, and the OpenAPI
document describes them.
"""

from types import MappingProxyType
from typing import Any, Final

from raftreg.core.config.entries import access, gateways, routing

ENTRIES_MAX: Final = 20_000
OPERATIONS_MAX: Final = 1024  #: in one batch

SERVICE_DEFAULTS: Final = "service-defaults"
PROXY_DEFAULTS: Final = "proxy-defaults"
SERVICE_ROUTER: Final = "service-router"
SERVICE_SPLITTER: Final = "service-splitter"
SERVICE_RESOLVER: Final = "service-resolver"
INGRESS_GATEWAY: Final = "ingress-gateway"
TERMINATING_GATEWAY: Final = "terminating-gateway"
SERVICE_INTENTIONS: Final = "service-intentions"
MESH: Final = "mesh"
#: Written only by `raftreg.core.datacenters`.
DATACENTERS: Final = "raftreg-datacenters"
#: Written only by the leader; see `raftreg.core.drains`. It has no former versions.
DRAIN: Final = "raftreg-drain"
#: Written only by `raftreg.core.migration`.
SHARED_KEYS: Final = "raftreg-shared-keys"

KINDS: Final = MappingProxyType[str, Any](
    {
        SERVICE_DEFAULTS: routing.ServiceDefaults,
        PROXY_DEFAULTS: routing.ProxyDefaults,
        SERVICE_ROUTER: routing.ServiceRouter,
        SERVICE_SPLITTER: routing.ServiceSplitter,
        SERVICE_RESOLVER: routing.ServiceResolver,
        INGRESS_GATEWAY: gateways.IngressGateway,
        TERMINATING_GATEWAY: gateways.TerminatingGateway,
        SERVICE_INTENTIONS: access.ServiceIntentions,
        MESH: access.Mesh,
        "exported-services": access.ExportedServices,
        "api-gateway": gateways.APIGateway,
        "http-route": gateways.HTTPRoute,
        "tcp-route": gateways.TCPRoute,
        "inline-certificate": gateways.InlineCertificate,
        "sameness-group": access.SamenessGroup,
        "jwt-provider": access.JWTProvider,
        "control-plane-request-limit": access.ControlPlaneRequestLimit,
    }
)

#: Kinds that affect proxies. Agents receive and store them, so none may contain a secret.
OF_THE_MESH: Final = (
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_ROUTER,
    SERVICE_SPLITTER,
    SERVICE_RESOLVER,
    SERVICE_INTENTIONS,
    INGRESS_GATEWAY,
    TERMINATING_GATEWAY,
    DATACENTERS,
)
