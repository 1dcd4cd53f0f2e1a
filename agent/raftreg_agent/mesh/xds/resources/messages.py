"""Envoy's protobuf messages as JSON (v3 API), and names that several resources use.

https://www.envoyproxy.io/docs/envoy/latest/api-v3/api
"""

import hashlib
from typing import Any, Final
from urllib.parse import quote

import msgspec

from raftreg.client.transport.dead_peers import probe_options
from raftreg.mesh.proxy_config import ExposedPath

Json = dict[str, Any]

_TYPES: Final = "type.googleapis.com/"
FILTERS: Final = "envoy.extensions.filters"
_MILLION: Final = 1_000_000
_encode: Final = msgspec.json.Encoder(order="sorted").encode

#: Name of the agent's cluster. The bootstrap must define it, as with Consul.
AGENT: Final = "local_agent"
#: Envoy sends the next request after this time, and at most twice this time.
REFRESH_S: Final = 0.1
#: Envoy's timeout for a response. The agent responds before.
GIVE_UP_S: Final = 90.0
#: The agent as source of resources (`envoy.config.core.v3.ConfigSource`).
SOURCE: Final[Json] = {
    "resource_api_version": "V3",
    "initial_fetch_timeout": "0s",
    "api_config_source": {
        "api_type": "REST",
        "transport_api_version": "V3",
        "cluster_names": [AGENT],
        "refresh_delay": f"{REFRESH_S}s",
        "request_timeout": f"{GIVE_UP_S}s",
    },
}

#: Names of the secrets.
LEAF: Final = "leaf"
ROOTS: Final = "roots"
#: Start of every identity.
SPIFFE: Final = "spiffe://"
#: Name of the listener, the routes and the cluster of the proxy's own service.
INBOUND: Final = "inbound"
#: Prefix of metrics for calls without TLS, which come from outside the mesh.
STRANGERS: Final = "strangers"


def local(exposed: ExposedPath) -> str:
    """Return the name of the cluster for an exposed path."""
    return f"{INBOUND}/{exposed.local_port}"


def typed(name: str, /, **fields: Any) -> Json:
    """Return a message with its type (`google.protobuf.Any`)."""
    return {"@type": _TYPES + name, **fields}


#: Limits on the head of a message, as in our sidecar. Envoy adds more headers on the way.
HEAD_KIB_MAX: Final = 64
HEADERS_MAX: Final = 110
_CASE: Final = "envoy.extensions.http.header_formatters.preserve_case.v3"
#: Options of HTTP/1, in both directions. By default Envoy drops trailers, the case of header names
#: and the phrase of a status.
HTTP1: Final[Json] = {
    "enable_trailers": True,
    "header_key_format": {
        "stateful_formatter": {
            "name": "preserve_case",
            "typed_config": typed(
                f"{_CASE}.PreserveCaseFormatterConfig", forward_reason_phrase=True
            ),
        }
    },
}


def digest(value: object) -> str:
    """Return a short text that changes with a value."""
    return hashlib.sha256(_encode(value)).hexdigest()[:16]


def span(seconds: float) -> str:
    """Format a duration."""
    return f"{seconds:.6f}".rstrip("0").rstrip(".") + "s"


def fraction(percent: float) -> Json:
    """Return a share of the calls, rounded to a ten-thousandth of a percent."""
    return {"numerator": round(percent * _MILLION / 100), "denominator": "MILLION"}


def socket(address: str, port: int) -> Json:
    """Return a TCP address."""
    return {"socket_address": {"address": address, "port_value": port}}


def literal(text: str) -> str:
    """Escape a header value: `%` begins a command in Envoy."""
    return text.replace("%", "%%")


def raw_path(path: str) -> str:
    """Encode a decoded path as in requests: Envoy compares it without decoding."""
    return quote(path, safe="/!$&'()*+,;=:@~", errors="surrogateescape")


def outbound(upstream: str) -> str:
    """Return the name of an upstream's listener and routes."""
    return f"outbound/{upstream}"


def with_status(status: int, comparison: str = "EQ") -> Json:
    """Return the filter of logs and local replies that selects responses by their status."""
    value = {"default_value": status, "runtime_key": f"raftreg.status_{status}"}
    return {"status_code_filter": {"comparison": {"op": comparison, "value": value}}}


def probes(state: str) -> list[Json]:
    """Return the socket options that detect a dead host; Envoy sets them in this state."""
    return [
        {"level": level, "name": name, "int_value": value, "state": state}
        for level, name, value in probe_options()
    ]
