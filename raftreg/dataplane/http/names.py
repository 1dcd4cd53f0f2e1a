"""Names of the header fields that a proxy must interpret. It copies all others unread."""

from typing import Final

from raftreg.mesh.deadline import ENVOY_EXPECTED, GRPC_TIMEOUT, RAFTREG_DEADLINE
from raftreg.mesh.intention import SOURCE_DATACENTER_HEADER, SOURCE_HEADER
from raftreg.mesh.resilience.retry_on import UNBEGUN_HEADER

#: Number of mesh proxies that a request has passed. `Via` would serve too, but some services
#: answer differently when they see it (nginx does not compress), so only responses carry `Via`.
HOPS_HEADER: Final = "x-raftreg-hops"
FORWARDED_FOR: Final = "x-forwarded-for"
TRACEPARENT: Final = "traceparent"
TRACESTATE: Final = "tracestate"

#: Fields that concern one connection and are not forwarded (RFC 9110, section 7.6.1, and the
#: fields that old clients send).
HOP_BY_HOP: Final = frozenset(
    {
        "connection",
        "http2-settings",
        "keep-alive",
        "proxy-authenticate",
        "proxy-authorization",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
        UNBEGUN_HEADER,
    }
)
DEADLINES: Final = frozenset({RAFTREG_DEADLINE, GRPC_TIMEOUT, ENVOY_EXPECTED})
#: Fields by which a client could claim another identity. The last one is Envoy's.
IDENTITY_CLAIMS: Final = frozenset(
    {SOURCE_HEADER, SOURCE_DATACENTER_HEADER, "x-forwarded-client-cert"}
)
#: Fields that are never copied: the proxy writes its own value, or drops them.
NOT_COPIED: Final = HOP_BY_HOP | DEADLINES | IDENTITY_CLAIMS | {HOPS_HEADER}

#: Fields that `Connection` must not name: a client could have them removed on the way.
END_TO_END: Final = frozenset(
    {
        "authorization",
        "content-length",
        "cookie",
        "forwarded",
        "host",
        "x-forwarded-for",
        "x-forwarded-host",
        "x-forwarded-proto",
        "x-real-ip",
    }
)

_CONTROL: Final = NOT_COPIED | {"content-length", "expect", "host"}
_GUARDED: Final = _CONTROL | END_TO_END


def is_disguised(name: str) -> bool:
    """Tell whether a name is a guarded name written with underscores.

    Many services read `X_A` as `X-A` (CGI, and WSGI after it), so such a field is not forwarded.
    """
    return "_" in name and name.replace("_", "-") in _GUARDED


def is_control(name: str) -> bool:
    """Tell whether the proxy must interpret a field: message framing, connection or identity."""
    return name in _CONTROL or is_disguised(name)
