"""Fields of configuration entries and of proxy registrations that raftreg does not apply. Pure.

Consul has more fields than our proxies support. `TABLE` says of each whether it protects something
there. Such a field is refused in new writes, and a stored one is a problem. The others only cause a
warning, so that files written for Consul work.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, Final, NamedTuple

from raftreg.core.config.common_rules import WILDCARD
from raftreg.core.config.entries import (
    INGRESS_GATEWAY,
    MESH,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_INTENTIONS,
    SERVICE_RESOLVER,
    SERVICE_ROUTER,
    SERVICE_SPLITTER,
    TERMINATING_GATEWAY,
)
from raftreg.core.config.entries.gateway_effects import EDGE_MARK, EXTERNAL
from raftreg.core.config.outside_services import wants_tls
from raftreg.errors import InvalidRequest
from raftreg.model import ConfigEntry
from raftreg.schema.catalog.proxies import OWN_FIELDS

#: Stands for `Proxy` in the registration of a sidecar, in the place of a kind.
PROXY: Final = "Proxy"


class Field(NamedTuple):
    """A field that is set. `place` has the indexes of lists; `holder` is the object around it."""

    place: str
    name: str
    value: Any
    holder: Any


class Row(NamedTuple):
    """Fields without effect.

    Attributes:
        kinds: Kinds of entries that have them.
        paths: Their paths, separated by spaces. `*` is any key; lists add no level.
        note: What to use instead, or what happens instead.
        protects: Somebody would get more, or see more, than the writer meant.
        when: Selects the values that the row is about.
    """

    kinds: tuple[str, ...]
    paths: str
    note: str = ""
    protects: bool = False
    when: Callable[[Field], object] = lambda _: True


_DEFAULTS: Final = (SERVICE_DEFAULTS, PROXY_DEFAULTS, PROXY)
_CONFIGS: Final = (PROXY_DEFAULTS, PROXY)
_SHARED_CONFIG: Final = (
    "protocol", "local_connect_timeout_ms", "local_idle_timeout_ms", "local_request_timeout_ms",
    "max_inbound_connections",
)  # fmt: skip
_OWN_CONFIG: Final = (*_SHARED_CONFIG, "bind_address", "bind_port", *OWN_FIELDS)
_UPSTREAM_CONFIG: Final = ("connect_timeout_ms", "limits", "passive_health_check", "protocol")
#: Both proxies accept a head of this size.
_HEADERS_KB: Final = 60
_NO_ENVOY: Final = "Envoy gets only the configuration that the agent generates"
_NO_GATEWAYS: Final = "there are no gateways of this kind; use `raftreg edge add`"
_ONE_NAMESPACE: Final = "there is only one namespace and partition"


def _below(parents: str, names: str) -> str:
    return " ".join(f"{parent}.{name}" for parent in parents.split() for name in names.split())


def _is_elsewhere(field: Field) -> bool:
    return str(field.value).lower() not in ("default", WILDCARD)


def _may_restrict(field: Field) -> bool:
    """Return whether a list of extensions does more than write a log that may be missing."""
    return any(
        each.get("Required") or each.get("Name") != "builtin/otel-access-logging"
        for each in field.value
    )


def _has_value(field: Field) -> bool:
    """Return whether a block has a value other than zero, at any depth."""
    return any(_leaves(field.value))


def _leaves(value: Any) -> Iterator[Any]:
    if isinstance(value, Mapping | list):
        for each in value.values() if isinstance(value, Mapping) else value:
            yield from _leaves(each)
    else:
        yield value


def _is_stricter(field: Field) -> bool:
    """Return whether an option of request normalization changes or rejects more than by default."""
    lenient = (False, "", "ALLOW", "KEEP_UNCHANGED", "IMPLEMENTATION_SPECIFIC_DEFAULT")
    blocks = field.value if isinstance(field.value, list) else [field.value]
    options = (pair for each in blocks if isinstance(each, Mapping) for pair in each.items())
    return any(
        it not in lenient and not name.lower().startswith("insecure") for name, it in options
    )


_UPSTREAMS: Final = "UpstreamConfig.Defaults UpstreamConfig.Overrides"
_TENANCY: Final = "Namespace Partition"
_TLS: Final = "TLS.Incoming TLS.Outgoing"
_SITES: Final = "Listeners.Services"
# fmt: off
#: The first row that selects a field counts.
TABLE: Final = (
    # -- protecting
    Row(_DEFAULTS, "EnvoyExtensions", _NO_ENVOY, True, _may_restrict),
    Row(_CONFIGS, "Config.envoy_public_listener_json Config.envoy_local_cluster_json "
        "Config.envoy_listener_json Config.envoy_cluster_json", _NO_ENVOY, True),
    Row((PROXY,), _below("Upstreams.Config", "envoy_listener_json envoy_cluster_json"), _NO_ENVOY,
        True),
    Row((SERVICE_DEFAULTS,), _below(_UPSTREAMS, "EnvoyListenerJSON EnvoyClusterJSON"), _NO_ENVOY,
        True),
    Row((PROXY_DEFAULTS,), "Config.bind_address", "set it in the registration of each sidecar",
        True, lambda it: it.value not in ("0.0.0.0", "::")),  # binds nothing
    Row((SERVICE_DEFAULTS,), "RateLimits", "Raftreg.RateLimit does that", True, _has_value),
    Row((SERVICE_DEFAULTS,), "ExternalSNI", "`raftreg external add` adds TLS", True),
    Row((SERVICE_DEFAULTS,), "MaxRequestHeadersKB", f"proxies accept {_HEADERS_KB}", True,
        lambda it: it.value < _HEADERS_KB),
    Row((SERVICE_INTENTIONS,), _below("Sources", _TENANCY), _ONE_NAMESPACE, True,
        lambda it: _is_elsewhere(it) and it.holder.get("Action") != "deny"),
    Row((SERVICE_INTENTIONS,), "JWT", "proxies don't verify tokens", True,
        lambda it: it.holder["Name"] == WILDCARD),  # for a named service, it denies all calls
    Row((MESH,), "TransparentProxy.MeshDestinationsOnly", "only a firewall does that", True),
    Row((MESH,), _below(_TLS, "TLSMinVersion"), "the minimum is TLSv1_2", True,
        lambda it: it.value == "TLSv1_3"),
    Row((MESH,), _below(_TLS, "CipherSuites"), "each proxy has its own list", True),
    Row((MESH,), "HTTP.Incoming.*", "intentions test both forms of a path", True, _is_stricter),
    Row((INGRESS_GATEWAY,), _below(_SITES, "RequestHeaders ResponseHeaders"),
        "a service-router does that", True),
    Row((INGRESS_GATEWAY,),
        _below(f"Defaults {_SITES}", "MaxConnections MaxPendingRequests MaxConcurrentRequests"),
        "UpstreamConfig in the service-defaults of the edge does that", True),
    Row((INGRESS_GATEWAY,), _below(_SITES, _TENANCY), _ONE_NAMESPACE, True, _is_elsewhere),
    Row((TERMINATING_GATEWAY,), "Services.Name", "name each service in place of *", True,
        lambda it: it.value == WILDCARD and wants_tls(it.holder)),
    Row(("control-plane-request-limit",), "Mode", "servers limit no client's rate", True,
        lambda it: it.value == "enforcing"),
    # -- harmless: nothing listens or is exposed, or calls only take another way
    Row(("api-gateway", "http-route", "tcp-route", "inline-certificate"), "Kind", _NO_GATEWAYS),
    Row(("exported-services", "sameness-group"), "Kind", "there are no peers"),
    Row(("jwt-provider",), "Kind", "intentions that require a token deny all calls"),
    Row(("control-plane-request-limit",), "Kind"),
    Row((INGRESS_GATEWAY,), "Kind", "only `raftreg edge run --name NAME` applies it",
        when=lambda it: EDGE_MARK not in it.holder.get("Meta", {})),
    Row((INGRESS_GATEWAY,), f"TLS Listeners.TLS {_SITES}.TLS", "a port with TLS stays closed",
        when=_has_value),
    Row((INGRESS_GATEWAY,), "Listeners.Protocol", "its port stays closed",
        when=lambda it: it.value not in ("http", "tcp")),
    Row((INGRESS_GATEWAY,), _below(f"Defaults {_SITES}", "PassiveHealthCheck"),
        "Raftreg.Outlier in service-defaults does that"),
    Row((INGRESS_GATEWAY, TERMINATING_GATEWAY), f"{_SITES}.Name Services.Name",
        "name each service in place of *", when=lambda it: it.value == WILDCARD),
    Row((TERMINATING_GATEWAY,), "Services", f"without SNI, only {EXTERNAL!r} lists a service",
        when=lambda it: it.holder["Name"] != EXTERNAL and not all(map(wants_tls, it.value))),
    Row((TERMINATING_GATEWAY,), "Services.CAFile Services.CertFile",
        "without SNI, the service gets no calls", when=lambda it: not it.holder.get("SNI")),
    Row((MESH,), f"{_below(_TLS, 'TLSMinVersion TLSMaxVersion')} HTTP.Incoming Peering "
        "ValidateClusters AllowEnablingPermissiveMutualTLS", when=_has_value),
    Row(_DEFAULTS, "Mode", "nothing redirects calls to the sidecar, so name its upstreams",
        when=lambda it: it.value == "transparent"),
    Row(_DEFAULTS, f"MeshGateway Upstreams.MeshGateway {_below(_UPSTREAMS, 'MeshGateway')}",
        "sidecars call each other directly", when=_has_value),
    Row(_DEFAULTS, "Expose.Checks", "checks connect to the service itself"),
    Row(_DEFAULTS, "Expose.Paths.Protocol", "only http is exposed",
        when=lambda it: it.value == "http2"),
    Row(_DEFAULTS, "Protocol Config.protocol", "udp is treated as tcp",
        when=lambda it: str(it.value).lower() == "udp"),
    Row(_DEFAULTS, "EnvoyExtensions TransparentProxy Destination BalanceInboundConnections "
        f"MaxRequestHeadersKB FailoverPolicy {_below(_UPSTREAMS, 'BalanceOutboundConnections')} "
        f"{_below('AccessLogs', 'JSONFormat TextFormat DisableListenerLogs')}", when=_has_value),
    Row((PROXY_DEFAULTS,), "Config.*", when=lambda it: it.name not in _SHARED_CONFIG),
    Row((PROXY,), "Config.*", when=lambda it: it.name not in _OWN_CONFIG),
    Row((PROXY,), "Upstreams.Config.*", when=lambda it: it.name not in _UPSTREAM_CONFIG),
    Row((PROXY,), "Upstreams.DestinationType", "only services can be called",
        when=lambda it: it.value == "prepared_query"),
    Row((PROXY,), _below("Upstreams", "LocalBindSocketPath LocalBindSocketMode"),
        "sidecars listen on ports only"),
    Row((SERVICE_DEFAULTS,), _below(_UPSTREAMS, "Peer"), "there are no peers"),
    Row((SERVICE_RESOLVER,), "LoadBalancer.HashPolicies.CookieConfig", "proxies set no cookie"),
    Row((SERVICE_RESOLVER,), "Failover.*.Policy", "targets are tried in their order",
        when=lambda it: it.value.get("Mode") == "order-by-locality"),
    Row((SERVICE_DEFAULTS, SERVICE_ROUTER, SERVICE_SPLITTER, SERVICE_RESOLVER, SERVICE_INTENTIONS,
         TERMINATING_GATEWAY, PROXY),
        _below(f"{_UPSTREAMS} Routes.Destination Splits Redirect Failover.*.Targets "
               "Sources", _TENANCY)
        + " Services.Namespace Failover.*.Namespace"
        + " Upstreams.DestinationNamespace Upstreams.DestinationPartition",
        _ONE_NAMESPACE, when=_is_elsewhere),
)
# fmt: on


def restrictions(kind: str, body: Mapping[str, Any]) -> list[str]:
    """Describe the fields that protect something in Consul, and nothing here.

    Args:
        kind: Kind of an entry, or `PROXY`.
        body: Matches its type; `named` for an entry.
    """
    return [_text(row, field) for row, field in _selected(kind, body, _rows(kind, True))]


def warnings(kind: str, body: Mapping[str, Any]) -> list[str]:
    """Describe all fields without effect; see `restrictions`."""
    return [_text(row, field) for row, field in _selected(kind, body, _rows(kind, False))]


def refuse_restrictions(kind: str, body: Mapping[str, Any]) -> None:
    """Raise `InvalidRequest` for the first of the `restrictions`."""
    for text in restrictions(kind, body):
        raise InvalidRequest(f"{text}. So this would allow more than it names: remove the field")


def named(entry: ConfigEntry) -> dict[str, Any]:
    """Return the body of an entry with its kind and name."""
    return {**entry.body, "Kind": entry.kind, "Name": entry.name}


@cache
def _rows(kind: str, only_protecting: bool) -> Sequence[tuple[Row, list[str]]]:
    return [
        (row, path.split("."))
        for row in TABLE
        if kind in row.kinds and (row.protects or not only_protecting)
        for path in row.paths.split()
    ]


def _selected(
    kind: str, body: Mapping[str, Any], rows: Sequence[tuple[Row, list[str]]]
) -> Iterator[tuple[Row, Field]]:
    """Yield each path of a row with its first field: a list may repeat a field many times."""
    seen = set()
    for row, path in rows:
        if path[0] not in body and path[0] != "*":
            continue
        for field in _fields(body, path, "Proxy." if kind == PROXY else ""):
            if field.place not in seen and row.when(field):
                seen.add(field.place)
                yield row, field
                if path[-1] != "*":
                    break


def _fields(holder: Any, path: Sequence[str], above: str) -> Iterator[Field]:
    """Yield the fields at a path that are set."""
    if not isinstance(holder, Mapping):
        return
    for name in holder if path[0] == "*" else path[:1]:
        value, place = holder.get(name), above + name[:64]
        if value and len(path) == 1:
            yield Field(place, name, value, holder)
        elif value and isinstance(value, list):
            for at, item in enumerate(value):
                if isinstance(item, dict) and (path[1] in item or path[1] == "*"):
                    yield from _fields(item, path[1:], f"{place}[{at}].")
        elif value:
            yield from _fields(value, path[1:], f"{place}.")


def _text(row: Row, field: Field) -> str:
    subject = "this entry" if field.place == "Kind" else field.place
    return f"{subject} has no effect in raftreg{row.note and ': '}{row.note}"
