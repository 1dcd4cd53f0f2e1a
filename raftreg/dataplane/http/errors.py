"""Errors in HTTP messages, each with the status code that the client gets."""

from raftreg.errors import RaftregError


class ProtocolError(RaftregError):
    """Invalid HTTP/1.1, or a message that two parsers could read differently."""

    code = "malformed"
    http_status = 400


class TargetTooLong(ProtocolError):
    """The request line exceeds `Limits.line_bytes_max`."""

    code = "target_too_long"
    http_status = 414


class HeadTooLarge(ProtocolError):
    """A head exceeds the limit on its bytes or on its number of fields."""

    code = "head_too_large"
    http_status = 431


class BodyTooLarge(ProtocolError):
    """A request body exceeds `Limits.body_bytes_max`."""

    code = "body_too_large"
    http_status = 413


class NoTunnel(ProtocolError):
    """CONNECT was sent to a listener that does not support it, or with a body."""

    code = "no_tunnel"
    http_status = 405


class UnknownCoding(ProtocolError):
    """The request body has a transfer coding other than `chunked`."""

    code = "unknown_coding"
    http_status = 501


class UnknownVersion(ProtocolError):
    """The request is neither HTTP/1.0 nor HTTP/1.1."""

    code = "unknown_version"
    http_status = 505


class Loop(ProtocolError):
    """The request passed more proxies of the mesh than `HOPS_MAX`."""

    code = "loop"
    http_status = 508


class TooSlow(ProtocolError):
    """A request head or body did not arrive in time."""

    code = "too_slow"
    http_status = 408


class TooManyConnections(ProtocolError):
    """The proxy has `Limits.connections_max` client connections already."""

    code = "too_many_connections"
    http_status = 503
