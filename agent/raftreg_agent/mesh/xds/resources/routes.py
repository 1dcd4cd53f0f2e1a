"""Routes of an upstream, and of the proxy's own service."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.entries.mesh_settings import By, RetrySettings, TimeoutSettings
from raftreg.core.config.entries.routing import RouteHTTPMatch
from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.mesh.balance.hashing import HashField, HashPolicy
from raftreg.mesh.balance.policy import hash_policies
from raftreg.mesh.header_changes import HeaderChanges, Rewrite
from raftreg.mesh.proxy_config import ProxyConfig
from raftreg.mesh.resilience.retry_on import IDEMPOTENT, UNBEGUN_HEADER
from raftreg.mesh.route import Routed
from raftreg.mesh.settings import DEFAULTS, ServiceSettings, retries_of_route, timeouts_of_route
from raftreg.mesh.upstream import MeshTable
from raftreg.runtime.steps import Steps
from raftreg_agent.mesh.xds.resources.access import (
    CLAIMS,
    DATACENTER_HEADER,
    PATH_HEADER,
    READ_HEADER,
    caller_intentions_of,
    intentions_of,
)
from raftreg_agent.mesh.xds.resources.breaker import breaker_of
from raftreg_agent.mesh.xds.resources.cluster_specs import ClusterSpec
from raftreg_agent.mesh.xds.resources.faults import faults_of
from raftreg_agent.mesh.xds.resources.matching import route_match
from raftreg_agent.mesh.xds.resources.messages import (
    INBOUND,
    Json,
    literal,
    outbound,
    raw_path,
    span,
)
from raftreg_agent.mesh.xds.resources.outside import hosts_of
from raftreg_agent.mesh.xds.resources.rate_limits import (
    SOURCE_HEADER,
    no_rate_limit,
    rate_limit_of,
    with_peer,
)
from raftreg_agent.mesh.xds.resources.retries import failing_over, retry_policy, unsafe
from raftreg_agent.mesh.xds.resources.version_log import version_of

#: Sum of the weights of a split.
_WHOLE: Final = 1_000_000
_METHODS: Final = frozenset(
    {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"}
)
#: Some frameworks read `delete` as DELETE, which would pass a permission that denies DELETE.
_BAD_METHOD: Final[Json] = {
    "match": {
        "prefix": "/",
        "headers": [{"name": ":method", "string_match": {"safe_regex": {"regex": ".*[^A-Z-].*"}}}],
    },
    "direct_response": {"status": 400},
}


def outbound_routes(
    upstream: str,
    config: ProxyConfig,
    table: MeshTable,
    specs: Sequence[ClusterSpec],
    unix_s: float,
    *,
    logs_versions: bool = False,
) -> Json:
    """Build the routes of an upstream.

    Args:
        upstream: Name of the upstream.
        config: Configuration of the proxy.
        table: The tables compiled from `config`.
        specs: Clusters of the upstream.
        unix_s: Seconds since the Unix epoch: injected faults end at such a time.
        logs_versions: Whether the listener has a `version_log`.
    """
    routing = table.upstreams[upstream].routes
    settings = table.settings.get(routing.service, DEFAULTS)
    by_target = {each.target.id: each for each in specs}
    matches = _matches(config.upstreams[upstream].chain)
    routes = [
        route
        for (match, sources), legs in zip(matches, routing.shares(), strict=True)
        if not sources or fold(config.service) in map(fold, sources)
        for route in _Rule(match, legs, settings, by_target, logs_versions=logs_versions).routes()
    ]
    filters = faults_of(settings.faults, config.service, unix_s)
    if settings.rate_limit is not None:
        filters |= rate_limit_of(settings.rate_limit, config, inbound=False)
    return _route_table(outbound(upstream), routes, filters)


def inbound_routes(config: ProxyConfig, table: MeshTable) -> Steps[Json]:
    """Build the routes of the proxy's own service: for edges, and for all other callers."""
    inbound = config.inbound
    assert inbound is not None
    settings = table.settings[inbound.service]
    filters = yield from intentions_of(inbound, config)
    if settings.rate_limit is not None:
        filters |= rate_limit_of(settings.rate_limit, config, inbound=True)
    # The caller's proxy knows the route and its timeout. It ends the call by closing the stream.
    timeouts = table.upstreams[inbound.service].peer_timeouts or settings.timeouts
    action = {"cluster": INBOUND, **_times(timeouts)}
    route = {"match": {"prefix": "/"}, "route": action}
    routes = [_for_upgrades(route), route]
    by_address = settings.rate_limit is not None and settings.rate_limit.by is By.ADDRESS
    if inbound.edges and (by_address or timeouts.request_s):
        filters |= with_peer()  # Envoy chooses the route again after this filter
        for edge in inbound.edges:
            uri = ServiceIdentity(config.trust_domain, config.datacenter, edge).uri.lower()
            route = _for_edge(uri, timeouts, exempt=by_address)
            routes = [_for_upgrades(route), route, *routes]
    made = _route_table(INBOUND, routes, filters)
    return {
        **made,
        "request_headers_to_remove": [SOURCE_HEADER, PATH_HEADER, READ_HEADER, *CLAIMS],
        "request_headers_to_add": [DATACENTER_HEADER],  # after the removal
        "response_headers_to_remove": [UNBEGUN_HEADER],  # only the proxy may send it
    }


def _for_edge(uri: str, timeouts: TimeoutSettings, *, exempt: bool) -> Json:
    """Return the route for the calls of an edge, whose timeout ends at the response head.

    Args:
        uri: Identity of the edge, in lower case.
        timeouts: Time limits for other callers.
        exempt: Whether the rate limit does not apply.
    """
    action = {"cluster": INBOUND, **_times(timeouts), "timeout": span(0)}
    if timeouts.request_s:
        action["retry_policy"] = {"per_try_timeout": span(timeouts.request_s)}
    return {
        "match": {
            "prefix": "/",
            "headers": [{"name": SOURCE_HEADER, "string_match": {"exact": uri}}],
        },
        "route": action,
        "typed_per_filter_config": no_rate_limit() if exempt else {},
    }


def _for_upgrades(route: Json) -> Json:
    """Return a route for the upgrades among the calls of another one; see `clusters.limits`."""
    headers = [*route["match"].get("headers", ()), {"name": "upgrade", "present_match": True}]
    return {
        **route,
        "match": {**route["match"], "headers": headers},
        "route": {**route["route"], "priority": "HIGH"},
    }


def _route_table(name: str, routes: Sequence[Json], filters: Mapping[str, Json]) -> Json:
    host: Json = {"name": name, "domains": ["*"], "routes": [_BAD_METHOD, *routes]}
    if filters:
        host["typed_per_filter_config"] = dict(filters)
    return {"name": name, "virtual_hosts": [host]}


def _matches(chain: Mapping[str, Any]) -> list[tuple[RouteHTTPMatch, Sequence[str]]]:
    """Return the conditions of each rule: on the request, and on the calling service."""
    start = chain["Nodes"][chain["StartNode"]]
    if start["Type"] != "router":
        return [({}, ())]
    found = []
    for route in start.get("Routes", ()):
        match = route["Definition"].get("Match", {})
        found.append((match.get("HTTP", {}), match.get("Raftreg", {}).get("Sources", ())))
    return found


class _Rule:
    """A rule of a routing table.

    Each rule becomes a route for upgrades, and one for each retry policy of its methods.

    Args:
        match: Conditions on the request.
        legs: Destinations with their shares.
        settings: Settings of the upstream.
        specs: Clusters by the id of their first target.
        logs_versions: Whether the listener has a `version_log`.
    """

    def __init__(
        self,
        match: RouteHTTPMatch,
        legs: Sequence[tuple[Routed, float]],
        settings: ServiceSettings,
        specs: Mapping[str, ClusterSpec],
        *,
        logs_versions: bool,
    ) -> None:
        self._match = match
        self._legs = legs
        self._settings = settings
        self._specs = specs
        self._logs_versions = logs_versions and not settings.sticky
        self._first = legs[0][0]  # retries and rewrite are the same for all legs

    def routes(self) -> list[Json]:
        """Return the routes in their order."""
        routes = self._by_method()
        return [_for_upgrades(routes[0]), *routes]

    def _by_method(self) -> list[Json]:
        """Return one route, or one for idempotent methods and one for all others."""
        retry = retries_of_route(self._settings, self._first.retry)
        unsafe_retry = unsafe(retry)
        methods = frozenset(self._match.get("Methods", ()))
        if unsafe_retry == retry or not retry.retries_max or (methods and methods <= IDEMPOTENT):
            return [self._route(methods, retry)]
        safe = IDEMPOTENT & (methods or _METHODS)
        others = self._route(methods - IDEMPOTENT, unsafe_retry)
        return [self._route(safe, retry), others] if safe else [others]

    def _route(self, methods: frozenset[str], retry: RetrySettings) -> Json:
        priorities = max(self._spec(leg).priorities_before_remote for leg, _ in self._legs)
        action: Json = {
            **self._destination(),
            **_times(self._timeouts(self._slowest())),
            "retry_policy": failing_over(retry_policy(retry), priorities),
        }
        if self._first.rewrite is not None:
            action |= self._rewritten(self._first.rewrite)
        if policies := self._hashed():
            action["hash_policy"] = policies
        route = {"match": route_match(self._match, methods), "route": action}
        if len(self._legs) > 1:
            return route
        return {**route, **self._filters_and_headers(self._first)}

    def _rewritten(self, rewrite: Rewrite) -> Json:
        """Return the change of the path.

        Envoy's prefix rewrite can't remove the second of two slashes.
        """
        prefix = self._match.get("PathPrefix")
        if not rewrite.joins or not prefix:
            return {"prefix_rewrite": rewrite.beginning}
        case = "(?i)" if self._match.get("CaseInsensitive") else ""
        return {
            "regex_rewrite": {
                "pattern": {"regex": f"{case}^{re.escape(raw_path(prefix))}/?"},
                "substitution": rewrite.beginning.replace("\\", r"\\"),
            }
        }

    def _destination(self) -> Json:
        """Return the cluster, or the clusters of a split with their weights, and their `Host`."""
        # Envoy can't set `Host` by instance for only one part of a split.
        by_instance = any(len(hosts_of(self._spec(leg))) > 1 for leg, _ in self._legs)
        made: Json = {"auto_host_rewrite": True} if by_instance else {}

        def cluster(leg: Routed, field: str) -> Json:
            spec = self._spec(leg)
            host = "" if by_instance else next(iter(hosts_of(spec)), "")
            return {field: spec.name, **({"host_rewrite_literal": host} if host else {})}

        if len(self._legs) == 1:
            return made | cluster(self._first, "cluster")
        clusters = [
            {
                **cluster(leg, "name"),
                "weight": round(share * _WHOLE),
                **self._filters_and_headers(leg),
            }
            for leg, share in self._legs
        ]
        return made | {"weighted_clusters": {"clusters": clusters, **self._sticky()}}

    def _sticky(self) -> Json:
        """Choose the cluster of a split by the hash policies of the route, not at random."""
        return {"use_hash_policy": True} if self._settings.sticky else {}

    def _spec(self, leg: Routed) -> ClusterSpec:
        return self._specs[leg.destination.targets[0].id]

    def _filters_and_headers(self, leg: Routed) -> Json:
        """Return the header changes and the filters of one destination."""
        made = _header_changes("request", leg.request) | _header_changes("response", leg.response)
        spec = self._spec(leg)
        if spec.refusal:  # Envoy's own response has only "no healthy upstream"
            detail = _header("x-raftreg-detail", quote(spec.refusal, safe=" "), "ADD_IF_ABSENT")
            made.setdefault("response_headers_to_add", []).append(detail)
        filters = version_of(leg) if self._logs_versions else {}
        if spec.target.rules is not None:
            filters |= caller_intentions_of(spec.target.rules)
        if spec.settings.breaker is not None and not spec.has_fallback:
            filters |= breaker_of(
                spec.name,
                spec.settings.breaker,
                self._limit_s(leg),
                counts_500=spec.settings.breaker_counts_500,
                by_page=spec.settings.breaker_by_page,
            )
        return {**made, "typed_per_filter_config": filters} if filters else made

    def _slowest(self) -> Routed:
        """Return the destination with the longest timeout; 0 is the longest.

        Envoy has one timeout for all destinations of a route.
        """
        return max(
            (leg for leg, _ in self._legs),
            key=lambda leg: self._limit_s(leg) or float("inf"),
        )

    def _limit_s(self, leg: Routed) -> float:
        return self._timeouts(leg).request_s

    def _timeouts(self, leg: Routed) -> TimeoutSettings:
        return timeouts_of_route(self._settings, leg.timeout_s, leg.idle_timeout_s)

    def _hashed(self) -> list[Json]:
        """Return the hash policies, for splits and for load balancing."""
        policies = [
            *self._settings.sticky,
            *(each for leg, _ in self._legs for each in hash_policies(self._spec(leg).pool.policy)),
        ]
        unique = {msgspec.json.encode(each): each for each in policies}.values()
        return [found for each in unique if (found := _hash_policy(each)) is not None]


def _times(timeouts: TimeoutSettings) -> Json:
    """Return the timeouts. 0 means no timeout in Envoy, too."""
    return {"timeout": span(timeouts.request_s), "idle_timeout": span(timeouts.idle_s)}


def _hash_policy(policy: HashPolicy) -> Json | None:
    """Return Envoy's hash policy; None for the calling service, which is always the same here."""
    match policy.field:
        case HashField.HEADER:
            made: Json = {"header": {"header_name": policy.name}}
        case HashField.COOKIE:
            made = {"cookie": {"name": policy.name}}
        case HashField.QUERY:
            made = {"query_parameter": {"name": policy.name}}
        case HashField.SOURCE_IP:
            made = {"connection_properties": {"source_ip": True}}
        case HashField.SOURCE:
            return None
    return {**made, "terminal": policy.terminal}


def _header_changes(message: str, changes: HeaderChanges) -> Json:
    """Return the fields of a route that change headers; empty without changes.

    Args:
        message: "request" or "response".
        changes: The changes.
    """
    put = [_header(*each, "OVERWRITE_IF_EXISTS_OR_ADD") for each in changes.put]
    added = [_header(*each, "APPEND_IF_EXISTS_OR_ADD") for each in changes.added]
    made: Json = {}
    if put or added:
        made[f"{message}_headers_to_add"] = [*put, *added]
    if changes.removed:
        made[f"{message}_headers_to_remove"] = sorted(changes.removed)
    return made


def _header(name: str, value: str, action: str) -> Json:
    return {"header": {"key": name, "value": literal(value)}, "append_action": action}
