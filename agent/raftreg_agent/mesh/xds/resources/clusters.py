"""Clusters and their endpoints, with load balancing, limits and outlier detection.

A service's own instances come first. Those of its fallback targets are called only if none of them
is healthy. Envoy has priorities for that, but moves some calls to the next priority as soon as a
part of the instances fails. With a high overprovisioning factor, a priority keeps all calls while
any of its instances is healthy. Zones are priorities too, nearest first, with the factor of the
settings. Instances with weight 0 are left out, as Envoy calls every listed one in panic.
https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/upstream/load_balancing/priority
"""

import math
from collections.abc import Iterator, Sequence
from typing import Final, assert_never

import msgspec

from raftreg.config.addresses import is_address
from raftreg.core.config.entries.mesh_settings import (
    BudgetSettings,
    OutlierSettings,
    PeakEwmaSettings,
    SlowStart,
)
from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.mesh.balance.least_request import LeastRequestSettings
from raftreg.mesh.balance.maglev import MaglevSettings
from raftreg.mesh.balance.policy import RandomChoiceSettings, RoundRobinSettings
from raftreg.mesh.balance.pool import PoolSettings
from raftreg.mesh.balance.ring_hash import RingHashSettings
from raftreg.mesh.outside import CONNECTION_AGE_S
from raftreg.mesh.proxy_config import Endpoint, ExposedPath, Health, InboundBody, ProxyConfig
from raftreg.mesh.resilience.bulkhead import streams_max
from raftreg.mesh.resilience.retry_on import UNBEGUN_HEADER
from raftreg.mesh.route import CONNECT_S, Target
from raftreg.mesh.settings import ServiceSettings
from raftreg.schema.catalog.proxies import HTTP2
from raftreg_agent.mesh.xds.resources.cluster_specs import ClusterSpec, outside_tls
from raftreg_agent.mesh.xds.resources.messages import (
    HEAD_KIB_MAX,
    HEADERS_MAX,
    HTTP1,
    INBOUND,
    Json,
    local,
    probes,
    socket,
    span,
    typed,
)
from raftreg_agent.mesh.xds.resources.outside import (
    header_filters,
    host_of,
    tls_match,
)
from raftreg_agent.mesh.xds.resources.secrets import in_the_clear, roots_of, to_service
from raftreg_agent.mesh.xds.resources.version_log import NAME, STANDS_IN

#: In percent: one healthy instance of a hundred is enough for a priority to keep all calls.
_WHILE_ANY: Final = 10_000
#: Idle connections are closed before the other end closes them, which could break a call.
_IDLE_S: Final = 50.0
#: Cluster whose addresses are looked up by DNS. `localhost` is 127.0.0.1 for nearly all services.
BY_NAME: Final[Json] = {"type": "STRICT_DNS", "dns_lookup_family": "V4_PREFERRED"}
#: Like our sidecar, such a cluster connects to the first address that answers (RFC 8305), and keeps
#: its connections when a lookup fails. It can have only one instance.
_BY_ONE_NAME: Final[Json] = {"type": "LOGICAL_DNS", "dns_lookup_family": "ALL"}
_MATCH: Final = "envoy.transport_socket_match"
#: Replaces limits that Envoy has by default.
_NO_LIMIT: Final = 1_000_000
#: Estimated duration of a retry. It converts a rate of retries to a number of concurrent ones.
_RETRY_S: Final = 0.3


def cluster(spec: ClusterSpec, config: ProxyConfig, source: Json, *, certified: bool) -> Json:
    """Build a cluster, without the TLS of outside services (`outside.with_tls`).

    Args:
        spec: Targets and settings of the cluster.
        config: Configuration of the proxy.
        source: Source of endpoints and secrets.
        certified: True if there are certificates. Then TLS is configured even if no instance uses
            it yet: Envoy receives clusters and endpoints separately, so the first instance with TLS
            would be called without it.
    """
    endpoints = spec.endpoints()
    timed = [spec.target, *(target for target, _ in spec.instances if target.remote)]
    fails_over = spec.has_remote and spec.has_fallback
    made: Json = {
        "name": spec.name,
        "connect_timeout": span(max(target.connect_timeout_s for target in timed)),
        "circuit_breakers": limits(spec.settings, spec.budget, retries_all=fails_over),
        "upstream_bind_config": {"socket_options": probes("STATE_PREBIND")},
        **load_balancing(spec.pool),
        **http_options(spec.protocol, outside=spec.has_outside, counts_5xx=_counts_5xx(spec)),
    }
    has_names = not all(is_address(each.address) for each in endpoints)
    if has_names:  # EDS accepts no names, but a DNS cluster looks them up
        is_one = spec.has_outside and [each.weight > 0 for each in endpoints] == [True]
        made |= {**(_BY_ONE_NAME if is_one else BY_NAME), "load_assignment": assignment(spec)}
    elif spec.has_outside:  # the instances must not arrive apart from their TLS
        made |= {"type": "STATIC", "load_assignment": assignment(spec)}
    else:
        made |= {"type": "EDS", "eds_cluster_config": {"eds_config": source}}
    outlier = outlier_settings(spec.settings, has_fallback=spec.has_fallback)
    if outlier is not None:
        made["outlier_detection"] = outlier_detection(outlier)
    if certified or spec.has_remote or any(each.secure for each in endpoints):
        made["transport_socket_matches"] = _transport_sockets(spec, config, source)
    return made


def assignment(spec: ClusterSpec) -> Json:
    """Build the endpoints of a cluster.

    With fallback targets, a priority keeps all calls while any instance is healthy. Otherwise the
    priorities are only zones, and the settings decide when calls move to the next zone.
    """
    priorities = _priorities(spec)
    localities = [
        {
            "priority": at,
            "lb_endpoints": [_endpoint(spec, target, each) for target, each in members],
        }
        for at, members in enumerate(priorities)
    ]
    factor = _WHILE_ANY if spec.has_fallback else round(spec.pool.locality.overprovisioning * 100)
    return {
        "cluster_name": spec.name,
        "endpoints": localities,
        "policy": {"overprovisioning_factor": factor},
    }


def local_cluster(
    inbound: InboundBody, settings: ServiceSettings, exposed: ExposedPath | None = None
) -> Json:
    """Build the cluster of the proxy's own service, or of one of its exposed paths."""
    name = INBOUND if exposed is None else local(exposed)
    port = inbound.local_port if exposed is None else exposed.local_port
    endpoint = {"endpoint": {"address": socket(inbound.local_address, port)}}
    return {
        "name": name,
        **({"type": "STATIC"} if is_address(inbound.local_address) else BY_NAME),
        "connect_timeout": span(inbound.connect_timeout_ms / 1000 or CONNECT_S),
        "circuit_breakers": limits(settings, settings.budget),
        **http_options(inbound.protocol if exposed is None else "http"),
        "load_assignment": {
            "cluster_name": name,
            "endpoints": [{"lb_endpoints": [endpoint]}],
        },
    }


def _counts_5xx(spec: ClusterSpec) -> bool:
    """Return whether error responses eject instances: only if written settings ask for it.

    Envoy does not compare instances, so one broken page would eject healthy ones.
    """
    settings = spec.settings
    for_failover = spec.has_fallback and settings.breaker_counts_500 and settings.breaker
    return bool(settings.outlier_is_written or settings.instance_breaker or for_failover)


def http_options(protocol: str, *, outside: bool = False, counts_5xx: bool = True) -> Json:
    """Return the protocol options of a cluster.

    Args:
        protocol: Protocol of its instances.
        outside: Whether it has an outside service.
        counts_5xx: Whether outlier detection counts the error responses of programs.
    """
    if protocol == "tcp":
        return {}
    is_http2 = protocol in HTTP2
    version = {"http2_protocol_options": {}} if is_http2 else {"http_protocol_options": HTTP1}
    name = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
    options = typed(
        name,
        explicit_http_config=version,
        common_http_protocol_options={
            "idle_timeout": span(_IDLE_S),
            "max_headers_count": HEADERS_MAX,
            "max_response_headers_kb": HEAD_KIB_MAX,
        },
    )
    if not counts_5xx:
        unbegun = [
            {"name": UNBEGUN_HEADER, "present_match": True},
            {"name": ":status", "string_match": {"prefix": "5"}},
        ]
        matcher = {"http_response_headers_match": {"headers": unbegun}}
        options["outlier_detection"] = {"error_matcher": matcher}
    if outside:
        options["common_http_protocol_options"]["max_connection_duration"] = span(CONNECTION_AGE_S)
        options["http_filters"] = header_filters()
    return {"typed_extension_protocol_options": {name: options}}


def _priorities(spec: ClusterSpec) -> list[list[tuple[Target, Endpoint]]]:
    """Return the instances with their targets, by priority. No priority is empty."""
    zones = spec.pool.locality.zones
    near = [each for each in spec.endpoints() if each.zone in zones[:1]]
    capacity = sum(each.weight > 0 for each in near) * spec.pool.locality.overprovisioning
    if capacity < len(near) and not spec.has_fallback:
        zones = ()  # Envoy does not see the missing instances, and would overload the others
    priorities: list[list[tuple[Target, Endpoint]]] = []
    for target, members in _in_order(spec):
        for rank in range(len(zones) + 1):
            found = [
                (target, each)
                for each in members
                if each.weight and _zone_rank(each.zone, zones) == rank
            ]
            if found:
                priorities.append(found)
    return priorities


def _in_order(spec: ClusterSpec) -> Iterator[tuple[Target, Sequence[Endpoint]]]:
    """Yield the targets with their instances, those of datacenters that are down last.

    Envoy identifies the hosts of a cluster by address, so a remote one must not repeat another's.
    """
    near = (members for target, members in spec.instances if not target.remote)
    taken = {(each.address, each.port) for members in near for each in members}
    for target, members in sorted(spec.instances, key=lambda each: each[0].down):
        if not target.remote:
            yield target, members
            continue
        places = {(each.address, each.port): each for each in members if each.weight}
        yield target, [each for place, each in places.items() if place not in taken]
        taken.update(places)


def _zone_rank(zone: str, zones: Sequence[str]) -> int:
    """Return the rank of a zone: the named zones in their order, then all others."""
    return zones.index(zone) if zone in zones else len(zones)


def _endpoint(spec: ClusterSpec, target: Target, endpoint: Endpoint) -> Json:
    metadata: Json = {_MATCH: {"service": target.service}} if endpoint.secure else {}
    if target.remote:
        # Endpoints may arrive before their cluster knows the target. Then they match the TLS of the
        # first target, and not plaintext.
        metadata = {_MATCH: {"service": spec.target.service, "remote": target.id}}
    if outside_tls(target):
        metadata = {_MATCH: tls_match(target)}
    if target is not spec.target:
        metadata[NAME] = {STANDS_IN: True}
    made: Json = {
        "endpoint": {"address": socket(endpoint.address, endpoint.port)},
        "health_status": "UNHEALTHY" if endpoint.health is Health.CRITICAL else "HEALTHY",
        "load_balancing_weight": endpoint.weight,
    }
    if spec.has_outside:  # for `auto_host_rewrite`
        made["endpoint"]["hostname"] = host_of(target, endpoint) or target.service
    if metadata:
        made["metadata"] = {"filter_metadata": metadata}
    return made


def _transport_sockets(spec: ClusterSpec, config: ProxyConfig, source: Json) -> list[Json]:
    """Return the transport of each instance: TLS with the identity of its service, or none."""
    matches: list[Json] = []
    for target, _ in spec.instances:
        if (peer := config.peers.get(target.peer)) is not None:
            identity = ServiceIdentity(peer.trust_domain, peer.setting, target.service)
            tls = to_service(identity, target.sni, source, roots_of(peer))
            matches.append(
                {"name": target.id, "match": {"remote": target.id}, "transport_socket": tls}
            )
    inside = [each for each, _ in reversed(spec.instances) if not outside_tls(each)]
    for target in {each.service: each for each in inside}.values():
        identity = ServiceIdentity(config.trust_domain, config.datacenter, target.service)
        tls = to_service(identity, target.sni, source)
        matches.append(
            {
                "name": target.service,
                "match": {"service": target.service},
                "transport_socket": tls,
            }
        )
    return [*matches, {"name": "plain", "match": {}, "transport_socket": in_the_clear()}]


def load_balancing(pool: PoolSettings) -> Json:
    """Return policy and panic threshold.

    Envoy's releases lack peak EWMA, so least request replaces it.
    """
    return {
        **_policy(pool),
        "common_lb_config": {"healthy_panic_threshold": {"value": pool.panic_threshold * 100}},
    }


def _policy(pool: PoolSettings) -> Json:
    policy, ramp = pool.policy, _slow_start(pool.slow_start)
    match policy:
        case RoundRobinSettings():
            return {"lb_policy": "ROUND_ROBIN", "round_robin_lb_config": ramp}
        case RandomChoiceSettings():
            return {"lb_policy": "RANDOM"}
        case LeastRequestSettings():
            config = {"choice_count": policy.choices, **ramp}
            return {"lb_policy": "LEAST_REQUEST", "least_request_lb_config": config}
        case PeakEwmaSettings():
            return {"lb_policy": "LEAST_REQUEST", "least_request_lb_config": ramp}
        case RingHashSettings():
            ring = {"minimum_ring_size": policy.size_min, "maximum_ring_size": policy.size_max}
            return {"lb_policy": "RING_HASH", "ring_hash_lb_config": ring}
        case MaglevSettings():
            return {"lb_policy": "MAGLEV", "maglev_lb_config": {"table_size": policy.slots}}
    assert_never(policy)


def _slow_start(settings: SlowStart | None) -> Json:
    if settings is None:
        return {}
    ramp = {
        "slow_start_window": span(settings.window_s),
        "aggression": {
            "default_value": settings.aggression,
            "runtime_key": "raftreg.slow_start.aggression",
        },
        "min_weight_percent": {"value": settings.min_weight * 100},
    }
    return {"slow_start_config": ramp}


def limits(settings: ServiceSettings, budget: BudgetSettings, *, retries_all: bool = False) -> Json:
    """Return the limits on concurrent calls, waiting calls and retries.

    Envoy calls them "circuit breakers". In Envoy a call also waits for its connection, so more
    calls may wait than `queue_max`. With a queue the number of connections is limited, and calls
    wait for one. Without a queue the number of calls is limited, and further calls are refused.
    With `retries_all`, all calls may be retried at once, as a failover to another datacenter needs.

    Upgrades have the limits of the priority `HIGH`. Envoy can't move other streams out of a limit,
    so one that is not written has room for them.
    """
    bulkhead, upgrades_max = settings.bulkhead, streams_max(settings.bulkhead)
    concurrent_max = bulkhead.concurrent_max + (0 if settings.limits_streams else upgrades_max)
    retries_min = concurrent_max if retries_all else math.ceil(budget.per_second_min * _RETRY_S)
    threshold = {
        "max_connections": concurrent_max if bulkhead.queue_max else _NO_LIMIT,
        "max_pending_requests": concurrent_max + bulkhead.queue_max,
        "max_requests": concurrent_max,
        "max_retries": _NO_LIMIT,
        "retry_budget": {
            "budget_percent": {"value": min(budget.ratio * 100, 100)},
            "min_retry_concurrency": retries_min,
        },
        "track_remaining": True,
    }
    of_upgrades = {
        **threshold,
        "priority": "HIGH",
        "max_connections": _NO_LIMIT,
        "max_pending_requests": upgrades_max,
        "max_requests": upgrades_max,
    }
    return {"thresholds": [threshold, of_upgrades]}


def outlier_settings(settings: ServiceSettings, *, has_fallback: bool) -> OutlierSettings | None:
    """Return the settings of outlier detection; None turns it off.

    Breakers of instances become outlier detection in Envoy. So does the breaker of a service with
    fallback targets: when all its instances are ejected, calls go to those. The breaker's
    settings replace those of the service's own outlier detection; of two limits on consecutive
    failures the lower one counts. Then every instance may be ejected, as by breakers.

    Args:
        settings: Settings of the service.
        has_fallback: True if the service has fallback targets.
    """
    breaker = settings.instance_breaker or (settings.breaker if has_fallback else None)
    if breaker is None:
        return settings.outlier
    outlier = settings.outlier or OutlierSettings(consecutive_5xx=0, success_rate_factor=0.0)
    given = (outlier.consecutive_5xx, breaker.consecutive_failures_max)
    return msgspec.structs.replace(
        outlier,
        consecutive_5xx=min(filter(None, given), default=0),
        failure_share=breaker.error_rate_max,
        failure_share_calls=breaker.volume_min,
        failure_share_instances=1,
        interval_s=breaker.window_s,
        base_ejection_s=breaker.open_s,
        max_ejection_s=breaker.open_s_max,
        max_ejected=1.0,
    )


def outlier_detection(outlier: OutlierSettings) -> Json:
    """Convert the settings of outlier detection. The numbers have the same meaning in Envoy."""

    def enforced(threshold: float) -> int:
        return 100 if threshold else 0

    return {
        "consecutive_5xx": outlier.consecutive_5xx or 1,
        "enforcing_consecutive_5xx": enforced(outlier.consecutive_5xx),
        "consecutive_gateway_failure": outlier.consecutive_gateway or 1,
        "enforcing_consecutive_gateway_failure": enforced(outlier.consecutive_gateway),
        "interval": span(outlier.interval_s),
        "base_ejection_time": span(outlier.base_ejection_s),
        "max_ejection_time": span(outlier.max_ejection_s),
        "max_ejection_percent": round(outlier.max_ejected * 100),
        "always_eject_one_host": outlier.max_ejected > 0,
        "success_rate_stdev_factor": round(outlier.success_rate_factor * 1000),
        "enforcing_success_rate": enforced(outlier.success_rate_factor),
        "success_rate_minimum_hosts": outlier.success_rate_instances,
        "success_rate_request_volume": outlier.success_rate_calls,
        "failure_percentage_threshold": round(outlier.failure_share * 100),
        "enforcing_failure_percentage": enforced(outlier.failure_share),
        "failure_percentage_minimum_hosts": outlier.failure_share_instances,
        "failure_percentage_request_volume": outlier.failure_share_calls,
    }
