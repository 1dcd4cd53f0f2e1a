"""Types that entries of several kinds use."""

from typing import Annotated, Any, Literal, TypedDict

from msgspec import Meta as Limits

from raftreg.core.patterns import check_pattern

#: Marks a duration: any Go format is accepted and stored in Go's canonical format (`1m30s`).
DURATION = "duration"
#: Marks a block in which an empty list or object is kept, instead of being dropped as unset.
EXACT = "exact"
#: Marks a type with a function that checks or rewrites a value of any type before it is converted.
#: These marks are for `raftreg.schema.bodies`; `apply` ignores them.
PREPARE = "prepare"


def _checked_pattern(value: object) -> object:
    if isinstance(value, str):
        check_pattern(value)
    return value


def _upper_case(value: object) -> object:
    return value.upper() if isinstance(value, str) else value


def _lower_case(value: object) -> object:
    return value.lower() if isinstance(value, str) else value


Duration = Annotated[
    str,
    Limits(
        description="a duration in the form of Go: `10s`, `1m30s`, `500ms`; or nanoseconds",
        examples=["10s"],
        extra={DURATION: True},
        max_length=64,
    ),
]
Name = Annotated[str, Limits(min_length=1, max_length=1024)]
#: Arbitrary JSON, interpreted by the proxy.
Opaque = dict[str, Any]
Pairs = dict[str, str]
Count = Annotated[int, Limits(ge=0, le=2**32 - 1)]
Port = Annotated[int, Limits(ge=0, le=65_535)]
HttpStatus = Annotated[int, Limits(ge=100, le=599)]
Percent = Annotated[float, Limits(ge=0, le=100)]
#: A regular expression in the syntax of RE2.
Pattern = Annotated[str, Limits(extra={PREPARE: _checked_pattern})]
#: A word from a set that the rules of the entry check, such as a protocol.
Word = Annotated[str, Limits(extra={PREPARE: _lower_case})]
AnyMethod = Annotated[str, Limits(extra={PREPARE: _upper_case})]
Method = Literal["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"]


class Entry(TypedDict, total=False):
    """Fields of every entry.

    `Namespace` and `Partition` must be "default" if set, as in Consul's community edition.
    """

    Name: Name
    Namespace: str
    Partition: str
    Meta: Pairs


class MeshGateway(TypedDict, total=False):
    """Mesh gateway for traffic to other datacenters."""

    Mode: Literal["", "none", "local", "remote"]


class TransparentProxy(TypedDict, total=False):
    """Redirection of all traffic of a host through its proxy."""

    OutboundListenerPort: Port
    DialedDirectly: bool


class ExposePath(TypedDict, total=False):
    """A path that can be reached through the proxy without mTLS."""

    ListenerPort: Port
    Path: str
    LocalPathPort: Port
    Protocol: Literal["", "http", "http2"]
    ParsedFromCheck: bool


class Expose(TypedDict, total=False):
    """Checks and paths that can be reached through the proxy without mTLS."""

    Checks: bool
    Paths: Annotated[list[ExposePath], Limits(max_length=256)]


class EnvoyExtension(TypedDict, total=False):
    """An extension of Envoy."""

    Name: str
    Required: bool
    Arguments: Opaque
    ConsulVersion: str
    EnvoyVersion: str


class HeaderModifiers(TypedDict, total=False):
    """Headers to add, set and remove."""

    Add: Pairs
    Set: Pairs
    Remove: Annotated[list[str], Limits(max_length=256)]


class HeaderMatch(TypedDict, total=False):
    """A condition on a header; exactly one of Present, Exact, Prefix, Suffix, Contains, Regex."""

    Name: str
    Present: bool
    Exact: str
    Prefix: str
    Suffix: str
    Contains: str
    Regex: Pattern
    Invert: bool
    IgnoreCase: bool


class QueryMatch(TypedDict, total=False):
    """A condition on a query parameter; exactly one of Present, Exact, Regex."""

    Name: str
    Present: bool
    Exact: str
    Regex: Pattern


class PassiveHealthCheck(TypedDict, total=False):
    """Outlier detection: failing instances are ejected for a while."""

    Interval: Duration
    MaxFailures: Count
    EnforcingConsecutive5xx: Count
    MaxEjectionPercent: Count
    BaseEjectionTime: Duration


class UpstreamLimits(TypedDict, total=False):
    """Limits of connections and requests to an upstream."""

    MaxConnections: Count
    MaxPendingRequests: Count
    MaxConcurrentRequests: Count


class CipherTLS(TypedDict, total=False):
    """TLS settings of a listener."""

    Enabled: bool
    TLSMinVersion: Literal["", "TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"]
    TLSMaxVersion: Literal["", "TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"]
    CipherSuites: list[str]


class TLSVersions(TypedDict, total=False):
    """Accepted TLS versions and cipher suites."""

    TLSMinVersion: Literal["", "TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"]
    TLSMaxVersion: Literal["", "TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"]
    CipherSuites: list[str]


class ResourceReference(TypedDict, total=False):
    """Reference to another entry by kind and name."""

    Kind: str
    Name: str
    SectionName: str
    Namespace: str
    Partition: str
