"""Types of entries for gateways and their routes."""

from typing import Annotated, Literal, Required, TypedDict

from msgspec import Meta as Limits

from raftreg.core.config.entries.common import (
    CipherTLS,
    Count,
    Duration,
    Entry,
    HeaderModifiers,
    Opaque,
    Pairs,
    PassiveHealthCheck,
    Port,
    ResourceReference,
    TLSVersions,
    UpstreamLimits,
    Word,
)


class IngressSDS(TypedDict, total=False):
    """A certificate that Envoy fetches from a secret discovery service."""

    ClusterName: str
    CertResource: str


class IngressTLS(CipherTLS, total=False):
    """TLS settings of an ingress gateway or of one of its listeners."""

    SDS: IngressSDS


class IngressServiceTLS(TypedDict, total=False):
    """TLS settings for the hosts of a service."""

    SDS: IngressSDS


class IngressService(UpstreamLimits, total=False):
    """A service that a listener exposes. "*" stands for all services."""

    Name: str
    Hosts: Annotated[list[str], Limits(max_length=256)]
    Namespace: str
    Partition: str
    TLS: IngressServiceTLS
    RequestHeaders: HeaderModifiers
    ResponseHeaders: HeaderModifiers
    PassiveHealthCheck: PassiveHealthCheck
    Meta: Pairs


class IngressListener(TypedDict, total=False):
    """A port of an ingress gateway."""

    Port: Port
    Protocol: Word
    TLS: IngressTLS
    Services: Annotated[list[IngressService], Limits(max_length=4096)]


class IngressDefaults(UpstreamLimits, total=False):
    """Default limits of all services of an ingress gateway."""

    PassiveHealthCheck: PassiveHealthCheck


class IngressGateway(Entry, total=False):
    """Listeners for calls from outside the mesh."""

    Kind: Required[Literal["ingress-gateway"]]
    TLS: IngressTLS
    Listeners: Annotated[list[IngressListener], Limits(max_length=256)]
    Defaults: IngressDefaults


class LinkedService(TypedDict, total=False):
    """A service outside the mesh with its TLS settings. "*" stands for all services."""

    Name: str
    Namespace: str
    CAFile: str
    CertFile: str
    KeyFile: str
    SNI: str
    DisableAutoHostRewrite: bool


class TerminatingGateway(Entry, total=False):
    """Services outside the mesh that are reached through a gateway."""

    Kind: Required[Literal["terminating-gateway"]]
    Services: Annotated[list[LinkedService], Limits(max_length=4096)]


class APIGatewayTLS(TLSVersions, total=False):
    """TLS settings and certificates of a listener."""

    Certificates: Annotated[list[ResourceReference], Limits(max_length=64)]


class APIGatewayJWTRequirement(TypedDict, total=False):
    """Tokens that requests must have."""

    Providers: list[Opaque]


class APIGatewayPolicy(TypedDict, total=False):
    """Requirements on requests."""

    JWT: APIGatewayJWTRequirement


class APIGatewayListener(TypedDict, total=False):
    """A port of an API gateway."""

    Name: str
    Hostname: str
    Port: Port
    Protocol: Word
    TLS: APIGatewayTLS
    MaxRequestHeadersKB: Count
    Override: APIGatewayPolicy
    Default: APIGatewayPolicy


class APIGateway(Entry, total=False):
    """Listeners to which routes are bound."""

    Kind: Required[Literal["api-gateway"]]
    Listeners: Annotated[list[APIGatewayListener], Limits(max_length=256)]


class PathMatch(TypedDict, total=False):
    """A condition on the path."""

    Match: Literal["", "exact", "prefix", "regex"]
    Value: str


class RuleHeaderMatch(TypedDict, total=False):
    """A condition on a header."""

    Match: Literal["", "exact", "prefix", "suffix", "regex", "present"]
    Name: str
    Value: str


class RuleQueryMatch(TypedDict, total=False):
    """A condition on a query parameter."""

    Match: Literal["", "exact", "regex", "present"]
    Name: str
    Value: str


class RuleMatch(TypedDict, total=False):
    """Conditions of a rule. All must match."""

    Headers: list[RuleHeaderMatch]
    Method: str
    Path: PathMatch
    Query: list[RuleQueryMatch]


class URLRewrite(TypedDict, total=False):
    """Replacement of the path."""

    Path: str


class RetryFilter(TypedDict, total=False):
    """Conditions and limit of retries."""

    NumRetries: Count
    RetryOn: list[Word]
    RetryOnStatusCodes: list[Count]
    RetryOnConnectFailure: bool


class TimeoutFilter(TypedDict, total=False):
    """Timeouts of a request."""

    RequestTimeout: Duration
    IdleTimeout: Duration


class JWTFilter(TypedDict, total=False):
    """Tokens that requests must have."""

    Providers: list[Opaque]


class RuleFilters(TypedDict, total=False):
    """Changes, retries, timeouts and required tokens of requests."""

    Headers: list[HeaderModifiers]
    URLRewrite: URLRewrite
    RetryFilter: RetryFilter
    TimeoutFilter: TimeoutFilter
    JWT: JWTFilter


class RuleResponseFilters(TypedDict, total=False):
    """Changes of responses."""

    Headers: list[HeaderModifiers]


class HTTPRouteService(TypedDict, total=False):
    """A target of a rule with its weight."""

    Name: str
    Weight: Count
    Filters: RuleFilters
    ResponseFilters: RuleResponseFilters
    Namespace: str
    Partition: str


class HTTPRouteRule(TypedDict, total=False):
    """A rule of an HTTP route."""

    Filters: RuleFilters
    ResponseFilters: RuleResponseFilters
    Matches: Annotated[list[RuleMatch], Limits(max_length=256)]
    Services: Annotated[list[HTTPRouteService], Limits(max_length=256)]


class HTTPRoute(Entry, total=False):
    """Rules for requests at API gateways."""

    Kind: Required[Literal["http-route"]]
    Parents: Annotated[list[ResourceReference], Limits(max_length=64)]
    Rules: Annotated[list[HTTPRouteRule], Limits(max_length=1024)]
    Hostnames: Annotated[list[str], Limits(max_length=256)]


class TCPRouteService(TypedDict, total=False):
    """The target of a TCP route."""

    Name: str
    Namespace: str
    Partition: str


class TCPRoute(Entry, total=False):
    """The service behind a TCP listener of an API gateway."""

    Kind: Required[Literal["tcp-route"]]
    Parents: Annotated[list[ResourceReference], Limits(max_length=64)]
    Services: Annotated[list[TCPRouteService], Limits(max_length=1)]


class InlineCertificate(Entry, total=False):
    """A certificate with its private key in PEM. The key is replicated but never returned."""

    Kind: Required[Literal["inline-certificate"]]
    Certificate: str
    PrivateKey: str
