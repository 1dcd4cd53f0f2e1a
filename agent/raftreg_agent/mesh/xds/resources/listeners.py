"""Listeners of the proxy: one for other services, and one for each upstream.

Envoy closes the connections of a listener that changes. So everything that configuration entries
change is in routes, clusters and secrets, and listeners have only what is left.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from raftreg.config.addresses import is_address, is_loopback
from raftreg.mesh.proxy_config import InboundBody, ProxyConfig, UpstreamBody, exposed_at
from raftreg.mesh.resilience.retry_on import UNBEGUN_HEADER
from raftreg.mesh.types import Failure, Reason
from raftreg.mesh.upstream import MeshTable
from raftreg.runtime.steps import Steps
from raftreg.schema.catalog.proxies import HTTP2
from raftreg_agent.mesh.xds.resources.access import (
    CLAIMS,
    connection_filter,
    intentions_filters,
    plaintext_connection_filter,
    plaintext_filter,
)
from raftreg_agent.mesh.xds.resources.breaker import breaker_filter
from raftreg_agent.mesh.xds.resources.cluster_specs import ClusterSpec
from raftreg_agent.mesh.xds.resources.faults import fault_filters
from raftreg_agent.mesh.xds.resources.messages import (
    FILTERS,
    HEAD_KIB_MAX,
    HEADERS_MAX,
    HTTP1,
    INBOUND,
    STRANGERS,
    Json,
    local,
    outbound,
    probes,
    raw_path,
    socket,
    span,
    typed,
    with_status,
)
from raftreg_agent.mesh.xds.resources.rate_limits import peer_filter, rate_limit_filter
from raftreg_agent.mesh.xds.resources.secrets import from_services
from raftreg_agent.mesh.xds.resources.version_log import (
    blocked_log,
    remote_logs,
    version_filter,
    version_log,
)

_NETWORK: Final = f"{FILTERS}.network"
#: Envoy has no upgrade to any protocol. As in our sidecar, offers of other versions of HTTP are
#: ignored: requests there would pass unchecked.
_UPGRADES: Final = ("websocket", "spdy/3.1", "tcp")
_IGNORED_UPGRADES: Final = [{"prefix": each, "ignore_case": True} for each in ("h2", "http", "tls")]
_OTHER_UPGRADE: Final[Json] = {
    "name": "upgrade",
    "string_match": {"safe_regex": {"regex": f"(?i){'|'.join(_UPGRADES)}"}},
    "invert_match": True,
}
_FORWARDED_FOR: Final = {
    "key": "x-forwarded-for",
    "value": "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%",
}
_FORWARDED_PROTO: Final = {"key": "x-forwarded-proto", "value": "http"}
#: Envoy and services trust the last address of `X-Forwarded-For`, so the caller's is added first.
#: `use_remote_address` would also replace the customer's protocol by that of the mesh.
_FORWARDED: Final[Json] = {
    "name": "forwarded",
    "typed_config": typed(
        "envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation",
        mutations=[
            {"append": {"header": _FORWARDED_FOR}},
            {"append": {"header": _FORWARDED_PROTO, "append_action": "ADD_IF_ABSENT"}},
        ],
    ),
}
#: Responses of Envoy itself, by its response flags: reason and status as in our sidecar.
_LOCAL_REPLIES: Final[Sequence[tuple[Sequence[str], Reason, int | None]]] = (
    (("UO",), Reason.OVERLOAD, None),
    (("UH",), Reason.NO_INSTANCE, None),
    (("NR", "NC"), Reason.NO_ROUTE, None),
    (("FI",), Reason.FAULT, None),
    (("UT", "SI"), Reason.DEADLINE, None),
    (("UF",), Reason.UPSTREAM_FAILED, 502),
    (("UC", "UR", "URX", "LR"), Reason.UPSTREAM_FAILED, 502),
)
#: Flags of calls that did not reach the service: over the limit, no instance, no connection.
_UNBEGUN: Final = frozenset({"UO", "UH", "UF"})
_NOT_PASSED_ON: Final[Json] = {"header": {"key": UNBEGUN_HEADER, "value": "1"}}
_NOT_CONNECTED: Final[Json] = {
    "header": {"key": "x-raftreg-detail", "value": Failure.CONNECT.value}
}
#: Envoy's TCP proxy may choose a dead instance again. So the attempts outlast its ejection, which
#: takes five failures by default and reaches the workers a moment later. `Retry` does not apply,
#: as a change of it would close the open connections.
_RECONNECT: Final[Json] = {
    "max_connect_attempts": 8,
    "backoff_options": {"base_interval": span(0.025), "max_interval": span(0.1)},
}


def outbound_listener(
    name: str,
    upstream: UpstreamBody,
    specs: Sequence[ClusterSpec],
    config: ProxyConfig,
    source: Json,
    log_path: str = "",
) -> Json:
    """Build the listener of an upstream, for callers on this host.

    Args:
        name: Name of the upstream.
        upstream: Its part of the configuration.
        specs: Its clusters. HTTP routes choose among them; TCP has no routes and uses the first.
        config: Configuration of the proxy.
        source: Source of routes for Envoy (`envoy.config.core.v3.ConfigSource`).
        log_path: Path of the `version_log`; "": none.
    """
    if upstream.protocol == "tcp":
        filters = [_tcp(specs[0].name, specs[0].tcp_idle_s)]
        filters[0]["typed_config"] |= _RECONNECT
    else:
        own = [
            *intentions_filters(inbound=False),
            rate_limit_filter(),
            *fault_filters(),
            breaker_filter(),
        ]
        log = access_log("outbound", name) if config.access_log else []
        if log_path:
            own.append(version_filter())
            log += [version_log(log_path), blocked_log(log_path, name)]
        is_outside = all(target.outside for spec in specs for target, _ in spec.instances)
        # Only Envoy's router can keep `X-Envoy-Original-Host` from the outside.
        filters = [_http(outbound(name), name, own, log, source, adds_headers=not is_outside)]
        if is_outside and upstream.protocol in HTTP2:  # servers refuse `:scheme: http` over TLS
            filters[0]["typed_config"]["scheme_header_transformation"] = {"match_upstream": True}
    return {
        "name": outbound(name),
        "address": socket(upstream.address, upstream.port),
        "traffic_direction": "OUTBOUND",
        "filter_chains": [{"filters": filters}],
    }


def inbound_listener(
    inbound: InboundBody, config: ProxyConfig, table: MeshTable, source: Json, log_path: str = ""
) -> Steps[Json]:
    """Build the listener for other services of the mesh.

    With `inbound.plain` (mutual TLS is permissive) it also accepts connections without TLS. Their
    metrics are counted apart, under `STRANGERS`. `log_path` is as in `outbound_listener`.
    """
    settings = table.settings[inbound.service]
    remote = remote_logs(log_path, config)
    if inbound.protocol == "tcp":
        idle_s = partial(table.upstreams[inbound.service].tcp_idle_s, settings)
        intentions = yield from connection_filter(inbound, config)
        filters = [intentions, _tcp(INBOUND, idle_s(is_peer=True), remote)]
        strange = [plaintext_connection_filter(inbound), _tcp(INBOUND, idle_s(is_peer=False))]
    else:
        own = [peer_filter(), rate_limit_filter()]
        log = access_log("inbound", inbound.service) if config.access_log else []
        http = partial(_http, INBOUND, inbound.service, source=source)
        filters = [http([*intentions_filters(inbound=True), *own], [*log, *remote])]
        strange = [http([plaintext_filter(), *own], log, counted=STRANGERS)]
    chains: list[Json] = [
        {"filters": filters, "transport_socket": from_services(source, config.callers)}
    ]
    made: Json = {
        "name": INBOUND,
        "address": socket(_bound(inbound.address), inbound.port),
        "traffic_direction": "INBOUND",
        "socket_options": probes("STATE_LISTENING"),
    }
    if inbound.plain:
        chains[0]["filter_chain_match"] = {"transport_protocol": "tls"}
        chains.append({"filters": strange})
        inspector = typed(f"{FILTERS}.listener.tls_inspector.v3.TlsInspector")
        made["listener_filters"] = [{"name": "tls", "typed_config": inspector}]
    if inbound.protocol == "tcp" and inbound.withdrawn and settings.timeouts.drain_s:
        # Envoy can't close the connections to one endpoint, only those of a changed filter chain.
        chains = [{**each, "name": f"withdrawn-{at}"} for at, each in enumerate(chains)]
    return {**made, "filter_chains": chains}


def drained_for(listener: Json, cause: str) -> Json:
    """Return a listener whose open connections Envoy ends whenever `cause` changes."""
    if not cause:
        return listener
    chains = enumerate(listener["filter_chains"])
    named = [{**each, "name": f"{each.get('name', at)}/{cause}"} for at, each in chains]
    return {**listener, "filter_chains": named}


def exposed_listener(inbound: InboundBody, port: int) -> Json:
    """Build the listener for paths of the service that are open to all, as for health checks."""
    name = exposed_at(port)
    routes = [
        {"match": {"path": raw_path(each.path)}, "route": {"cluster": local(each)}}
        for each in inbound.exposed
        if each.port == port
    ]
    manager = _manager(
        inbound.service,
        stat_prefix=name,
        route_config={
            "virtual_hosts": [{"name": name, "domains": ["*"], "routes": routes}],
            "request_headers_to_remove": list(CLAIMS),
        },
        http_filters=[_router()],
        early_header_mutation_extensions=[_FORWARDED],
    )
    return {
        "name": name,
        "address": socket(_bound(inbound.address), port),
        "traffic_direction": "INBOUND",
        "filter_chains": [{"filters": [manager]}],
    }


def _bound(host: str) -> str:
    """Return the address to listen at. Envoy can't bind to a name, which may be any interface's."""
    return host if is_address(host) else "127.0.0.1" if is_loopback(host) else "0.0.0.0"


def _tcp(cluster: str, idle_s: float, log: Sequence[Json] = ()) -> Json:
    """Return the filter that forwards a connection to a cluster."""
    config = typed(
        f"{_NETWORK}.tcp_proxy.v3.TcpProxy",
        stat_prefix=cluster,
        cluster=cluster,
        idle_timeout=span(idle_s),
        **({"access_log": list(log)} if log else {}),
    )
    return {"name": "tcp", "typed_config": config}


def _http(
    name: str,
    service: str,
    filters: Sequence[Json],
    log: Sequence[Json],
    source: Json,
    counted: str = "",
    *,
    adds_headers: bool = True,
) -> Json:
    """Return the filter that handles HTTP requests.

    Args:
        name: Name of the routes.
        service: Service that is called.
        filters: Filters to apply before routing.
        log: Access log; empty for none.
        source: Source of routes.
        counted: Prefix of metrics; "" for `name`.
        adds_headers: Whether the router adds its `X-Envoy-*` headers.
    """
    return _manager(
        service,
        inbound=name == INBOUND,
        stat_prefix=counted or name,
        rds={"route_config_name": name, "config_source": source},
        http_filters=[*filters, _router(adds_headers=adds_headers)],
        early_header_mutation_extensions=[_FORWARDED] if name == INBOUND else [],
        access_log=list(log),
    )


def _manager(service: str, *, inbound: bool = False, **fields: object) -> Json:
    """Return an HTTP filter with these fields, which accepts the requests that our sidecar does."""
    manager = typed(
        f"{_NETWORK}.http_connection_manager.v3.HttpConnectionManager",
        http_protocol_options={
            **HTTP1,
            "accept_http_10": True,
            "default_host_for_http_10": service,
            "allow_custom_methods": True,
            "ignore_http_11_upgrade": _IGNORED_UPGRADES,
        },
        max_request_headers_kb=HEAD_KIB_MAX,
        common_http_protocol_options={"max_headers_count": HEADERS_MAX},
        server_header_transformation="PASS_THROUGH",
        upgrade_configs=[{"upgrade_type": each} for each in _UPGRADES],
        local_reply_config={"mappers": _mappers(inbound=inbound)},
        **fields,
    )
    return {"name": "http", "typed_config": manager}


def _router(*, adds_headers: bool = True) -> Json:
    config = typed(f"{FILTERS}.http.router.v3.Router", suppress_envoy_headers=not adds_headers)
    return {"name": "router", "typed_config": config}


def _mappers(*, inbound: bool) -> list[Json]:
    """Give each response of Envoy itself a reason. The first mapper that matches applies."""
    return [
        _refused({"name": ":method", "string_match": {"exact": "CONNECT"}}, 405),
        *(_reply(*each, inbound=inbound) for each in _LOCAL_REPLIES),
        {"filter": with_status(399, "LE")},  # repeats the status of a service that did not upgrade
        _refused(_OTHER_UPGRADE, 400),
        _denied(inbound=inbound),
        _reason(with_status(499, "LE"), Reason.BAD_REQUEST),
        _reason(with_status(501), Reason.BAD_REQUEST),
        _reason(with_status(500, "GE"), Reason.UPSTREAM_FAILED),
    ]


def _reply(flags: Sequence[str], reason: Reason, status: int | None, *, inbound: bool) -> Json:
    """Add the reason to a response of Envoy, as our sidecar does.

    The response to another sidecar also tells if a retry is safe.
    """
    mapper = _reason({"response_flag_filter": {"flags": list(flags)}}, reason)
    if inbound and _UNBEGUN.issuperset(flags):
        mapper["headers_to_add"].append(_NOT_PASSED_ON)
    if "UF" in flags:
        mapper["headers_to_add"].append(_NOT_CONNECTED)
    return mapper if status is None else {**mapper, "status_code": status}


def _reason(found: Json, reason: Reason) -> Json:
    """Return a mapper that adds a reason, unless a filter has given one."""
    header = {"key": "x-raftreg-reason", "value": reason.value}
    added = {"header": header, "append_action": "ADD_IF_ABSENT"}
    return {"filter": found, "headers_to_add": [added]}


def _refused(header: Json, status: int) -> Json:
    mapper = _reason({"header_filter": {"header": header}}, Reason.BAD_REQUEST)
    return {**mapper, "status_code": status}


def _denied(*, inbound: bool) -> Json:
    """Add the reason to the other 403s of Envoy itself, which only intentions cause."""
    mapper = _reason(with_status(403), Reason.DENIED)
    if inbound:
        mapper["headers_to_add"].append(_NOT_PASSED_ON)
    return mapper


def access_log(direction: str, destination: str) -> list[Json]:
    """Return the access log of a listener: a line of JSON per call on standard output.

    The fields have the same names as those of our sidecar.

    Args:
        direction: "outbound" or "inbound".
        destination: Service that is called.
    """
    line = {
        "time": "%START_TIME(%Y-%m-%dT%H:%M:%S.%3fZ)%",
        "direction": direction,
        "source": "%DOWNSTREAM_PEER_URI_SAN%",
        "destination": destination,
        "peer": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
        "method": "%REQ(:METHOD)%",
        "path": "%PATH(NQ:ORIG)%",
        "status": "%RESPONSE_CODE%",
        "reason": "%RESP(X-RAFTREG-REASON)%",
        "detail": "%RESPONSE_CODE_DETAILS%",
        "instance": "%UPSTREAM_HOST%",
        "attempts": "%UPSTREAM_REQUEST_ATTEMPT_COUNT%",
        "duration_ms": "%DURATION%",
        "sent_bytes": "%BYTES_SENT%",
        "received_bytes": "%BYTES_RECEIVED%",
        "trace_id": "%TRACE_ID%",
    }
    config = typed(
        "envoy.extensions.access_loggers.stream.v3.StdoutAccessLog",
        log_format={"json_format": line, "omit_empty_values": True},
    )
    return [{"name": "stdout", "typed_config": config}]
