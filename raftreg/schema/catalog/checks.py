"""Definitions of health checks, from requests to agents and from files. Pure.

https://developer.hashicorp.com/consul/docs/reference/service/health-check describes the fields.
"""

import enum
import re
from collections.abc import Mapping
from typing import Annotated, Any, Final, Required, TypedDict

import msgspec

from raftreg.config.addresses import bracketed
from raftreg.config.url_secrets import shown_url
from raftreg.errors import InvalidRequest
from raftreg.model import Status
from raftreg.schema.bodies import Rules, also_accepts, convert, listed
from raftreg.schema.catalog.json import StatusName
from raftreg.schema.fields import (
    Count,
    Duration,
    Name,
    Text,
    Unlisted,
    name_of,
    prepared,
    seconds,
    status_of,
)

INTERVAL_MIN_S = 1.0
TIMEOUT_DEFAULT_S = 10.0
#: Default for scripts, programs in containers and `systemctl`.
PROGRAM_TIMEOUT_DEFAULT_S = 30.0
DEREGISTER_AFTER_MIN_S = 60.0
OUTPUT_BYTES_MAX = 4096


class CheckKind(enum.Enum):
    """Kind of a health check. Its value is the `Type` in responses."""

    TTL = "ttl"
    HTTP = "http"
    TCP = "tcp"
    UDP = "udp"
    GRPC = "grpc"
    H2PING = "h2ping"
    SCRIPT = "script"
    DOCKER = "docker"
    OS_SERVICE = "os_service"
    ALIAS = "alias"


class CheckDefinition(msgspec.Struct, frozen=True, kw_only=True):
    """Definition of a health check.

    Attributes:
        check_id: Id, unique on its node.
        service_id: The instance that it belongs to; "" for the node.
        tcp_tls, grpc_tls, h2ping_tls: Connect with TLS.
        os_service: Name of a systemd unit.
        container_id: The Docker container in which `args` run.
        status: Initial status. None keeps the status of a check that exists already, and means
            critical for a new one.
        success_before_passing, failures_before_warning, failures_before_critical: Consecutive
            results, beyond the first, that change the status; 0 changes it at once.
        deregister_after_s: Time in critical state after which the service is deregistered; 0:
            never.
        output_max_bytes: Longer output is cut.
    """

    check_id: str
    name: str
    kind: CheckKind
    service_id: str = ""
    notes: str = ""
    url: str = ""
    method: str = ""
    headers: dict[str, tuple[str, ...]] = {}
    body: str = ""
    follow_redirects: bool = True
    tcp: str = ""
    tcp_tls: bool = False
    udp: str = ""
    grpc: str = ""
    grpc_tls: bool = False
    h2ping: str = ""
    h2ping_tls: bool = True
    os_service: str = ""
    container_id: str = ""
    args: tuple[str, ...] = ()
    alias_node: str = ""
    alias_service: str = ""
    interval_s: float = 0.0
    timeout_s: float = TIMEOUT_DEFAULT_S
    ttl_s: float = 0.0
    status: Status | None = None
    success_before_passing: int = 0
    failures_before_warning: int = 0
    failures_before_critical: int = 0
    deregister_after_s: float = 0.0
    tls_skip_verify: bool = False
    tls_server_name: str = ""
    output_max_bytes: int = OUTPUT_BYTES_MAX


#: A single string counts as a list.
_Headers = dict[str, Annotated[list[str], prepared(listed)]]


class DefinitionBody(TypedDict, total=False):
    """Target and times of a check."""

    HTTP: str
    Method: str
    Header: _Headers
    Headers: Unlisted[_Headers]
    Body: str
    DisableRedirects: bool
    TCP: str
    TCPUseTLS: bool
    UDP: str
    GRPC: str
    GRPCUseTLS: bool
    H2PING: str
    H2PingUseTLS: bool
    OSService: str
    Args: list[str]
    ScriptArgs: Unlisted[list[str]]
    Shell: Unlisted[str]
    DockerContainerID: str
    AliasNode: str
    AliasService: str
    Interval: Duration
    Timeout: Duration
    TTL: Duration
    SuccessBeforePassing: Count
    FailuresBeforeWarning: Count
    FailuresBeforeCritical: Count
    DeregisterCriticalServiceAfter: Duration
    TLSSkipVerify: bool
    TLSServerName: str
    OutputMaxSize: Count


@also_accepts("ProxyHTTP ProxyGRPC")
class CatalogDefinitionBody(DefinitionBody, total=False):
    """Target and times of a check in the catalog, which servers or other programs run."""

    SessionName: Unlisted[str]
    # consul-esm sends these names too, which are newer than the short ones.
    IntervalDuration: Unlisted[Duration]
    TimeoutDuration: Unlisted[Duration]
    DeregisterCriticalServiceAfterDuration: Unlisted[Duration]


@also_accepts("ProxyHTTP ProxyGRPC Node Output ServiceTags Type ExposedPort Definition")
class CheckBody(DefinitionBody, total=False):
    """Registration of a check that an agent runs.

    A check has a TTL, or exactly one of HTTP, TCP, UDP, GRPC, H2PING, OSService, Args and Alias*.
    """

    CheckID: Name
    ID: Name
    Name: Name
    ServiceID: str
    Status: StatusName
    Notes: Text
    ServiceName: Unlisted[str]
    Token: Unlisted[str]


class CheckUpdateBody(TypedDict, total=False):
    """New status of a TTL check."""

    Status: Required[StatusName]
    Output: Text


#: Kinds by the field that is set. `DockerContainerID` turns a script into a Docker check.
_TARGETS: Final = (
    (CheckKind.HTTP, ("HTTP",)),
    (CheckKind.TCP, ("TCP",)),
    (CheckKind.UDP, ("UDP",)),
    (CheckKind.GRPC, ("GRPC",)),
    (CheckKind.H2PING, ("H2PING",)),
    (CheckKind.SCRIPT, ("ScriptArgs", "Args")),
    (CheckKind.OS_SERVICE, ("OSService",)),
    (CheckKind.ALIAS, ("AliasNode", "AliasService")),
)
_BEFORE_EMPTY_HOST: Final = re.compile(r"(?:https?://(?:[^/?#]*@)?)?(?=:\d+(?:[/?#]|$))", re.I)
_PROGRAMS: Final = frozenset({CheckKind.SCRIPT, CheckKind.DOCKER, CheckKind.OS_SERVICE})


def check_definition(obj: object, rules: Rules = Rules.REQUEST) -> CheckDefinition:
    """Convert a decoded `CheckBody`; see `check_of`. `Rules.PARTIAL` is for stored checks."""
    return check_of(convert(CheckBody, obj, rules), is_new=rules is not Rules.PARTIAL)


def check_of(
    body: CheckBody,
    *,
    default_id: str = "",
    default_name: str = "",
    service_id: str = "",
    is_new: bool = True,
) -> CheckDefinition:
    """Read a check registration: PUT /v1/agent/check/register, a service's `Check`, or a file.

    Args:
        body: The registration.
        default_id: Id if it has none; "" uses its name.
        default_name: Name if it has none; "" makes the name required.
        service_id: The instance that it belongs to, if it does not name one.
        is_new: Refuse fields that would not do what they say.

    Raises:
        InvalidRequest: The registration is invalid.
    """
    service_id = body.get("ServiceID") or service_id
    if is_new:
        _refuse_mistakes(body, service_id)
    name = body.get("Name", "") or default_name
    if not name:
        raise InvalidRequest("Missing check name")
    kind = _kind(body)
    timeout_s = PROGRAM_TIMEOUT_DEFAULT_S if kind in _PROGRAMS else TIMEOUT_DEFAULT_S
    check = CheckDefinition(
        check_id=name_of(body.get("CheckID") or body.get("ID") or default_id or name, "check ID"),
        name=name_of(name, "check name"),
        kind=kind,
        service_id=service_id,
        notes=body.get("Notes", ""),
        url=body.get("HTTP", ""),
        method=body.get("Method", ""),
        headers={name: tuple(values) for name, values in _headers_of(body).items()},
        body=body.get("Body", ""),
        follow_redirects=not body.get("DisableRedirects", False),
        tcp=body.get("TCP", ""),
        tcp_tls=body.get("TCPUseTLS", False),
        udp=body.get("UDP", ""),
        grpc=body.get("GRPC", ""),
        grpc_tls=body.get("GRPCUseTLS", False),
        h2ping=body.get("H2PING", ""),
        h2ping_tls=body.get("H2PingUseTLS", True),
        os_service=name_of(body.get("OSService", ""), "OSService"),
        container_id=body.get("DockerContainerID", ""),
        args=tuple(_args_of(body)),
        alias_node=body.get("AliasNode", ""),
        alias_service=body.get("AliasService", ""),
        interval_s=seconds(body.get("Interval")),
        timeout_s=seconds(body.get("Timeout")) or timeout_s,
        ttl_s=seconds(body.get("TTL")),
        status=status_of(body.get("Status", "")),
        success_before_passing=body.get("SuccessBeforePassing", 0),
        failures_before_warning=body.get("FailuresBeforeWarning", 0),
        failures_before_critical=body.get("FailuresBeforeCritical", 0),
        deregister_after_s=seconds(body.get("DeregisterCriticalServiceAfter")),
        tls_skip_verify=body.get("TLSSkipVerify", False),
        tls_server_name=body.get("TLSServerName", ""),
        output_max_bytes=body.get("OutputMaxSize", 0) or OUTPUT_BYTES_MAX,
    )
    return _checked(check)


def _refuse_mistakes(body: CheckBody, service_id: str) -> None:
    """Refuse known fields that would not do what they say."""
    check_service_id(body.get("ServiceName", ""), service_id)
    if len(kinds := _kinds(body)) > 1:
        named = ", ".join(kind.value for kind in kinds)
        raise InvalidRequest(f"Invalid check: it has several kinds ({named}); register one of each")


def check_service_id(service_name: str, service_id: str) -> None:
    """Raise InvalidRequest for a check that names a service, but would belong to the host."""
    if service_name and not service_id:
        raise InvalidRequest(
            "Invalid check: ServiceName needs ServiceID, without which it is a check of the host"
        )


def url_advice(url: str) -> str:
    """Describe the mistake in the URL of an HTTP check; "" for a correct or empty URL."""
    if not url or url.lower().startswith(("http://", "https://")):
        return ""
    url = shown_url(url)
    scheme, found, _ = url.partition("://")
    if found:
        return f"HTTP checks support http:// and https://, not {scheme[:32]}://"
    return f"the URL lacks http:// or https://; did you mean http://{url.lstrip('/')} ?"


def with_host(check: CheckDefinition, host: str) -> CheckDefinition:
    """Return a check whose target names this host if it names only a port, such as ":8080"."""
    written = bracketed(host)
    filled = {
        field: target[: found.end()] + written + target[found.end() :]
        for field in ("url", "tcp", "udp", "grpc", "h2ping")
        if (found := _BEFORE_EMPTY_HOST.match(target := getattr(check, field)))
    }
    return msgspec.structs.replace(check, **filled) if filled else check


def _kinds(body: Mapping[str, object]) -> list[CheckKind]:
    """List the kinds that the fields of a check select."""
    kinds = [kind for kind, targets in _TARGETS if any(map(body.get, targets))]
    if body.get("DockerContainerID"):
        kinds = [CheckKind.DOCKER if kind is CheckKind.SCRIPT else kind for kind in kinds]
    return kinds


def _kind(body: DefinitionBody) -> CheckKind:
    """Return the kind of a check: the first that its fields select, or TTL."""
    kinds = _kinds(body)
    if not kinds and body.get("DockerContainerID"):
        raise InvalidRequest("Invalid check: DockerContainerID needs Args, the program to run")
    return kinds[0] if kinds else CheckKind.TTL


def _checked(check: CheckDefinition) -> CheckDefinition:
    """Check a definition by Consul's rules, and raise short intervals to their minimum."""
    for what, time_s in (
        ("Interval", check.interval_s),
        ("Timeout", check.timeout_s),
        ("TTL", check.ttl_s),
        ("DeregisterCriticalServiceAfter", check.deregister_after_s),
    ):
        if time_s < 0:
            raise InvalidRequest(f"Invalid check: {what} must not be negative")
    _check_times(check)
    _check_thresholds(check)
    probed = check.interval_s and check.kind is not CheckKind.ALIAS
    interval_s = max(check.interval_s, INTERVAL_MIN_S) if probed else 0.0
    after_s = (
        max(check.deregister_after_s, DEREGISTER_AFTER_MIN_S) if check.deregister_after_s else 0
    )
    return msgspec.structs.replace(check, interval_s=interval_s, deregister_after_s=float(after_s))


def _check_times(check: CheckDefinition) -> None:
    """Check that the interval and TTL fit the kind."""
    if check.interval_s > 0 and check.ttl_s > 0:
        raise InvalidRequest("Invalid check: Interval and TTL cannot both be specified")
    match check.kind:
        case CheckKind.TTL:
            if check.ttl_s <= 0:
                raise InvalidRequest("Invalid check: TTL must be > 0 for TTL checks")
        case CheckKind.ALIAS:
            if check.ttl_s:
                raise InvalidRequest("Invalid check: TTL must be not be set for Alias checks")
        case _:
            if check.interval_s <= 0:
                raise InvalidRequest(
                    "Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks"
                )


def _check_thresholds(check: CheckDefinition) -> None:
    """Check that critical does not need fewer failures than warning."""
    if check.failures_before_critical and (
        check.failures_before_warning > check.failures_before_critical
    ):
        raise InvalidRequest(
            "Invalid check: FailuresBeforeWarning can't be higher than FailuresBeforeCritical"
        )


def _args_of(body: DefinitionBody) -> list[str]:
    return body.get("ScriptArgs") or body.get("Args", [])


def _headers_of(body: DefinitionBody) -> dict[str, list[str]]:
    """Return the headers of an HTTP check. Raise InvalidRequest for a line break in one."""
    headers = body.get("Header") or body.get("Headers", {})
    for name, values in headers.items():
        if any(char in "\r\n\0" for text in (name, *values) for char in text):
            raise InvalidRequest(f"Invalid check: Header {name!r} holds a line break")
    return headers


# -- `Definition` in the catalog -------------------------------------------------------------------

#: The fields that are stored as they are sent.
_AS_SENT: Final = (
    "HTTP", "TLSServerName", "Method", "Body", "TCP", "UDP", "GRPC", "H2PING", "OSService",
    "AliasNode", "AliasService", "DockerContainerID", "Shell", "SessionName",
    "TLSSkipVerify", "DisableRedirects", "TCPUseTLS", "GRPCUseTLS",
    "OutputMaxSize", "SuccessBeforePassing", "FailuresBeforeWarning", "FailuresBeforeCritical",
)  # fmt: skip
_TIMES: Final = ("Interval", "Timeout", "DeregisterCriticalServiceAfter")


def catalog_definition(body: CatalogDefinitionBody) -> dict[str, Any]:
    """Read the `Definition` of a check in the catalog.

    Returns:
        The fields that are set, in the form of Consul's responses: durations as text (`1m30s`),
        `TTL` in nanoseconds.

    Raises:
        InvalidRequest: A header is invalid.
    """
    found = {name: body.get(name) for name in _AS_SENT} | times_of(body)
    found["TTL"] = round(seconds(body.get("TTL")) * 1e9)
    found["Header"], found["ScriptArgs"] = _headers_of(body), _args_of(body)
    found = {name: value for name, value in found.items() if value}
    if "H2PING" in found:
        found["H2PingUseTLS"] = body.get("H2PingUseTLS", True)
    return found


def times_of(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the interval and the time limits of a converted check that are not zero."""
    return {
        name: time
        for name in _TIMES
        for time in (body.get(name), body.get(f"{name}Duration"))
        if seconds(time)
    }


def type_of(body: DefinitionBody) -> str:
    """Return the `Type` of a check with this `Definition`; "" for an empty definition."""
    kinds = _kinds(body)
    if kinds:
        return kinds[0].value
    return CheckKind.TTL.value if seconds(body.get("TTL")) else ""
