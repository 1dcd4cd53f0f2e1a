"""Types of entries for intentions, JWT providers and settings of the whole mesh."""

from typing import Annotated, Literal, Required, TypedDict

from msgspec import Meta as Limits

from raftreg.core.config.entries.common import (
    AnyMethod,
    Count,
    Duration,
    Entry,
    HeaderMatch,
    Opaque,
    Pairs,
    Pattern,
    TLSVersions,
)

Action = Literal["", "allow", "deny"]
SOURCES_MAX = 4096  #: of one entry


class ClaimVerification(TypedDict, total=False):
    """A required claim of a token."""

    Path: list[str]
    Value: str


class JWTRequirementProvider(TypedDict, total=False):
    """A provider whose tokens are accepted."""

    Name: str
    VerifyClaims: list[ClaimVerification]


class JWTRequirement(TypedDict, total=False):
    """Tokens that requests must have."""

    Providers: Annotated[list[JWTRequirementProvider], Limits(max_length=64)]


class HTTPPermission(TypedDict, total=False):
    """Conditions on a request. All must match; at most one kind of path is allowed."""

    PathExact: str
    PathPrefix: str
    PathRegex: Pattern
    Header: Annotated[list[HeaderMatch], Limits(max_length=256)]
    Methods: list[AnyMethod]


class Permission(TypedDict, total=False):
    """An action for requests that match all conditions."""

    Action: Action
    HTTP: HTTPPermission
    JWT: JWTRequirement


class SourceIntention(TypedDict, total=False):
    """The intention for one source: `Action` for all requests, or `Permissions` for each request.

    `Peer` limits it to the callers of one datacenter; `local` is this one. Without `Peer` it covers
    all datacenters. The registry sets `Precedence` and the `Legacy…` fields.
    """

    Name: str
    Namespace: str
    Partition: str
    Peer: str
    SamenessGroup: str
    Action: Action
    Permissions: Annotated[list[Permission], Limits(max_length=1024)]
    Precedence: Count
    Type: Literal["", "consul"]
    Description: Annotated[str, Limits(max_length=512)]
    LegacyID: str
    LegacyMeta: Pairs
    LegacyCreateTime: str
    LegacyUpdateTime: str


class ServiceIntentions(Entry, total=False):
    """Sources that may or may not call a service. The name "*" stands for all services."""

    Kind: Required[Literal["service-intentions"]]
    Sources: Annotated[list[SourceIntention], Limits(max_length=SOURCES_MAX)]
    JWT: JWTRequirement


class MeshTransparentProxy(TypedDict, total=False):
    """Handling of calls to destinations outside the mesh."""

    MeshDestinationsOnly: bool


class MeshDirectionalTLS(TypedDict, total=False):
    """TLS settings of the mesh by direction."""

    Incoming: TLSVersions
    Outgoing: TLSVersions


class MeshSanitizedHeader(TypedDict, total=False):
    """Handling of the header `X-Forwarded-Client-Cert`."""

    SanitizeXForwardedClientCert: bool
    Incoming: Opaque


class MeshPeering(TypedDict, total=False):
    """Peering through mesh gateways."""

    PeerThroughMeshGateways: bool


class Mesh(Entry, total=False):
    """Settings of the whole mesh. The name is "mesh"."""

    Kind: Required[Literal["mesh"]]
    TransparentProxy: MeshTransparentProxy
    AllowEnablingPermissiveMutualTLS: bool
    ValidateClusters: bool
    TLS: MeshDirectionalTLS
    HTTP: MeshSanitizedHeader
    Peering: MeshPeering


class ServiceConsumer(TypedDict, total=False):
    """A consumer that may import a service."""

    Partition: str
    Peer: str
    SamenessGroup: str


class ExportedService(TypedDict, total=False):
    """A service and its consumers."""

    Name: str
    Namespace: str
    Consumers: Annotated[list[ServiceConsumer], Limits(max_length=256)]


class ExportedServices(Entry, total=False):
    """Services that other partitions and peers may import. The name is "default"."""

    Kind: Required[Literal["exported-services"]]
    Services: Annotated[list[ExportedService], Limits(max_length=4096)]


class SamenessMember(TypedDict, total=False):
    """A member of a sameness group."""

    Partition: str
    Peer: str


class SamenessGroup(Entry, total=False):
    """Partitions and peers whose services with the same name are equivalent."""

    Kind: Required[Literal["sameness-group"]]
    DefaultForFailover: bool
    IncludeLocal: bool
    Members: Annotated[list[SamenessMember], Limits(max_length=256)]


class LocalKeySet(TypedDict, total=False):
    """Keys given in the entry or in a file."""

    JWKS: str
    Filename: str


class RemoteKeySet(TypedDict, total=False):
    """Keys fetched from a URI."""

    URI: str
    RequestTimeoutMs: Count
    CacheDuration: Duration
    FetchAsynchronously: bool
    RetryPolicy: Opaque
    JWKSCluster: Opaque


class JSONWebKeySet(TypedDict, total=False):
    """Keys that sign tokens: either `Local` or `Remote`."""

    Local: LocalKeySet
    Remote: RemoteKeySet


class TokenHeader(TypedDict, total=False):
    """A header with the token."""

    Name: str
    ValuePrefix: str
    Forward: bool


class TokenQueryParam(TypedDict, total=False):
    """A query parameter with the token."""

    Name: str


class TokenCookie(TypedDict, total=False):
    """A cookie with the token."""

    Name: str


class TokenLocation(TypedDict, total=False):
    """The place of the token in a request. Exactly one field is set."""

    Header: TokenHeader
    QueryParam: TokenQueryParam
    Cookie: TokenCookie


class TokenForwarding(TypedDict, total=False):
    """Header in which the verified token is forwarded."""

    HeaderName: str
    PadForwardPayloadHeader: bool


class TokenCache(TypedDict, total=False):
    """Size of the cache of verified tokens."""

    Size: Count


class JWTProvider(Entry, total=False):
    """An issuer of tokens, and the verification of its tokens."""

    Kind: Required[Literal["jwt-provider"]]
    JSONWebKeySet: JSONWebKeySet
    Issuer: str
    Audiences: list[str]
    Locations: Annotated[list[TokenLocation], Limits(max_length=64)]
    Forwarding: TokenForwarding
    ClockSkewSeconds: Count
    CacheConfig: TokenCache


class RequestRates(TypedDict, total=False):
    """Reads and writes per second."""

    ReadRate: float
    WriteRate: float


class ControlPlaneRequestLimit(Entry, total=False):
    """Rate limits of requests to servers."""

    Kind: Required[Literal["control-plane-request-limit"]]
    Mode: Literal["permissive", "enforcing", "disabled"]
    ReadRate: float
    WriteRate: float
    ACL: RequestRates
    Catalog: RequestRates
    ConfigEntry: RequestRates
    ConnectCA: RequestRates
    Coordinate: RequestRates
    DiscoveryChain: RequestRates
    Health: RequestRates
    Intention: RequestRates
    KV: RequestRates
    Tenancy: RequestRates
    PreparedQuery: RequestRates
    Session: RequestRates
    Txn: RequestRates
