"""Types of entries that route, split and resolve calls to a service, and of defaults."""

from typing import Annotated, Literal, Required, TypedDict

from msgspec import Meta as Limits

from raftreg.core.config.entries.common import (
    EXACT,
    AnyMethod,
    Count,
    Duration,
    Entry,
    EnvoyExtension,
    Expose,
    HeaderMatch,
    HeaderModifiers,
    HttpStatus,
    MeshGateway,
    Name,
    Opaque,
    PassiveHealthCheck,
    Pattern,
    Percent,
    Port,
    QueryMatch,
    TransparentProxy,
    UpstreamLimits,
    Word,
)
from raftreg.core.config.entries.resilience import Resilience, ServiceResilience

OwnSettings = Annotated[Resilience, Limits(extra={EXACT: True})]
OwnServiceSettings = Annotated[ServiceResilience, Limits(extra={EXACT: True})]

# -- defaults --------------------------------------------------------------------------------------


class UpstreamConfig(TypedDict, total=False):
    """Settings of a proxy for one upstream, or for all of them."""

    Name: str
    Namespace: str
    Partition: str
    Peer: str
    EnvoyListenerJSON: str
    EnvoyClusterJSON: str
    Protocol: Word
    ConnectTimeoutMs: Count
    Limits: UpstreamLimits
    PassiveHealthCheck: PassiveHealthCheck
    MeshGateway: MeshGateway
    BalanceOutboundConnections: Literal["", "exact_balance"]


class UpstreamConfiguration(TypedDict, total=False):
    """Defaults for all upstreams, and overrides for some."""

    Defaults: UpstreamConfig
    Overrides: Annotated[list[UpstreamConfig], Limits(max_length=1024)]


class Destination(TypedDict, total=False):
    """Addresses of a service outside the mesh, for terminating gateways."""

    Addresses: list[str]
    Port: Port


class InstanceLevelRateLimits(TypedDict, total=False):
    """Rate limits of requests to each instance."""

    RequestsPerSecond: Count
    RequestsMaxBurst: Count
    Routes: list[Opaque]


class RateLimits(TypedDict, total=False):
    """Rate limits of requests to a service."""

    InstanceLevel: InstanceLevelRateLimits


class ServiceDefaults(Entry, total=False):
    """Defaults of a service: protocol, upstreams and proxy settings."""

    Kind: Required[Literal["service-defaults"]]
    Protocol: Word
    Mode: Literal["", "direct", "transparent"]
    TransparentProxy: TransparentProxy
    MutualTLSMode: Literal["", "strict", "permissive"]
    MeshGateway: MeshGateway
    Expose: Expose
    ExternalSNI: str
    UpstreamConfig: UpstreamConfiguration
    Destination: Destination
    MaxInboundConnections: Count
    MaxRequestHeadersKB: Count
    LocalConnectTimeoutMs: Count
    LocalRequestTimeoutMs: Count
    BalanceInboundConnections: Literal["", "exact_balance"]
    RateLimits: RateLimits
    EnvoyExtensions: list[EnvoyExtension]
    Raftreg: OwnServiceSettings


class AccessLogs(TypedDict, total=False):
    """Access logs of proxies."""

    Enabled: bool
    DisableListenerLogs: bool
    Type: Literal["", "file", "stderr", "stdout"]
    Path: str
    JSONFormat: str
    TextFormat: str


class FailoverPolicy(TypedDict, total=False):
    """Order in which failover targets are tried."""

    Mode: Literal["", "default", "sequential", "order-by-locality"]
    Regions: list[str]


class PrioritizeByLocality(TypedDict, total=False):
    """Preference for instances nearby."""

    Mode: Literal["", "none", "failover"]


class ProxyDefaults(Entry, total=False):
    """Defaults of all proxies. The name is "global"."""

    Kind: Required[Literal["proxy-defaults"]]
    Config: Opaque
    Mode: Literal["", "direct", "transparent"]
    TransparentProxy: TransparentProxy
    MutualTLSMode: Literal["", "strict", "permissive"]
    MeshGateway: MeshGateway
    Expose: Expose
    AccessLogs: AccessLogs
    EnvoyExtensions: list[EnvoyExtension]
    FailoverPolicy: FailoverPolicy
    PrioritizeByLocality: PrioritizeByLocality
    Raftreg: OwnSettings


# -- router ----------------------------------------------------------------------------------------


class RouteHTTPMatch(TypedDict, total=False):
    """Conditions on a request. All must match; at most one kind of path is allowed."""

    PathExact: str
    PathPrefix: str
    PathRegex: Pattern
    CaseInsensitive: bool
    Header: Annotated[list[HeaderMatch], Limits(max_length=256)]
    QueryParam: Annotated[list[QueryMatch], Limits(max_length=256)]
    Methods: list[AnyMethod]


class OwnRouteMatch(TypedDict, total=False):
    """An extension of Consul: callers to which the route applies."""

    Sources: Annotated[list[Name], Limits(max_length=256)]


class RouteMatch(TypedDict, total=False):
    """Conditions of a route. All must match."""

    HTTP: RouteHTTPMatch
    Raftreg: OwnRouteMatch


class RouteDestination(TypedDict, total=False):
    """Target of a route, and changes, timeouts and retries of its requests."""

    Service: str
    ServiceSubset: str
    Namespace: str
    Partition: str
    PrefixRewrite: str
    RequestTimeout: Duration
    IdleTimeout: Duration
    NumRetries: Count
    RetryOnConnectFailure: bool
    RetryOn: list[Word]
    RetryOnStatusCodes: list[HttpStatus]
    RequestHeaders: HeaderModifiers
    ResponseHeaders: HeaderModifiers


class Route(TypedDict, total=False):
    """A route."""

    Match: RouteMatch
    Destination: RouteDestination


class ServiceRouter(Entry, total=False):
    """Routes of a service. The first match is used; other requests go to the service itself."""

    Kind: Required[Literal["service-router"]]
    Routes: Annotated[list[Route], Limits(max_length=1024)]


# -- splitter --------------------------------------------------------------------------------------


class OwnSplit(TypedDict, total=False):
    """An extension of Consul: the version that a rollout compares by this split."""

    Leg: Literal["old", "new"]


class Split(TypedDict, total=False):
    """A share of the traffic, in percent with two decimals."""

    Weight: Percent
    Service: str
    ServiceSubset: str
    Namespace: str
    Partition: str
    # Terraform's provider writes empty objects here, and crashes if it does not get them back.
    RequestHeaders: Annotated[HeaderModifiers, Limits(extra={EXACT: True})]
    ResponseHeaders: Annotated[HeaderModifiers, Limits(extra={EXACT: True})]
    Raftreg: OwnSplit


class ServiceSplitter(Entry, total=False):
    """Distribution of the calls to a service among subsets and other services."""

    Kind: Required[Literal["service-splitter"]]
    Splits: Annotated[list[Split], Limits(max_length=256)]


# -- resolver --------------------------------------------------------------------------------------


class Subset(TypedDict, total=False):
    """A subset of a service's instances, selected by a filter on health entries."""

    Filter: Annotated[str, Limits(max_length=4096)]
    OnlyPassing: bool


class Redirect(TypedDict, total=False):
    """A service that is resolved instead of this one."""

    Service: str
    ServiceSubset: str
    Namespace: str
    Partition: str
    Datacenter: str
    Peer: str
    SamenessGroup: str


class FailoverTarget(TypedDict, total=False):
    """A target to try if a service has no healthy instance."""

    Service: str
    ServiceSubset: str
    Namespace: str
    Partition: str
    Datacenter: str
    Peer: str


class Failover(TypedDict, total=False):
    """Targets to try if a subset has no healthy instance."""

    Service: str
    ServiceSubset: str
    Namespace: str
    Datacenters: Annotated[list[Name], Limits(max_length=64)]
    Targets: Annotated[list[FailoverTarget], Limits(max_length=64)]
    Policy: FailoverPolicy
    SamenessGroup: str


class RingHashConfig(TypedDict, total=False):
    """Size of a hash ring."""

    MinimumRingSize: Count
    MaximumRingSize: Count


class LeastRequestConfig(TypedDict, total=False):
    """Number of random instances from which the least busy one is chosen."""

    ChoiceCount: Count


class CookieConfig(TypedDict, total=False):
    """A cookie that is set if a client has none."""

    Session: bool
    TTL: Duration
    Path: str


class HashPolicy(TypedDict, total=False):
    """Part of a request that is hashed to choose an instance."""

    Field: Literal["", "header", "cookie", "query_parameter"]
    FieldValue: str
    CookieConfig: CookieConfig
    SourceIP: bool
    Terminal: bool


class LoadBalancer(TypedDict, total=False):
    """Load balancing among instances."""

    Policy: Literal["", "random", "round_robin", "least_request", "ring_hash", "maglev"]
    RingHashConfig: RingHashConfig
    LeastRequestConfig: LeastRequestConfig
    HashPolicies: Annotated[list[HashPolicy], Limits(max_length=64)]


class ServiceResolver(Entry, total=False):
    """Selection of a service's instances: subsets, redirect, failover and load balancing."""

    Kind: Required[Literal["service-resolver"]]
    DefaultSubset: str
    Subsets: Annotated[dict[str, Subset], Limits(max_length=256)]
    Redirect: Annotated[Redirect, Limits(extra={EXACT: True})]
    Failover: Annotated[dict[str, Failover], Limits(max_length=256)]
    ConnectTimeout: Duration
    RequestTimeout: Duration
    LoadBalancer: LoadBalancer
    PrioritizeByLocality: PrioritizeByLocality
