"""Value types for decisions about calls: instances, requests and results."""

import enum
from collections.abc import Mapping
from typing import Final, Protocol

import msgspec

#: Greatest number of upstreams of one proxy, registered and requested.
UPSTREAMS_MAX: Final = 1024


#: Start of the keys of instances in other datacenters: `@east/node/service id`.
REMOTE_KEY: Final = "@"
#: Statuses of a service that is dead, overloaded or hangs.
GATEWAY: Final = frozenset({502, 503, 504})
#: Status of a response that upgrades its connection.
SWITCHED: Final = 101


class Instance(msgspec.Struct, frozen=True, kw_only=True):
    """An instance of a service, as the registry has it now.

    Attributes:
        key: Its identity as long as it is registered (`node/service id`).
        address: IP address or host name.
        port: TCP port.
        weight: Share of the traffic relative to others, 0 to 65,535, for its present health.
        zone: Zone of its host; "": unknown.
        passing: Whether all checks pass. False if any check warns.
        since_s: Monotonic time when it was first seen, for slow start.
        secure: Whether it uses the TLS of the mesh, by which it proves its identity.
    """

    key: str
    address: str
    port: int
    weight: int = 1
    zone: str = ""
    passing: bool = True
    since_s: float = 0.0
    secure: bool = False


class Call(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a request on which decisions depend.

    Attributes:
        method: HTTP method in upper case; "" for plain TCP.
        path: Decoded path without the query, beginning with "/".
        query: First value of each query parameter.
        headers: Values by name in lower case; several lines of one name are joined by ", ".
        source: Calling service; "": unknown.
        source_datacenter: Its datacenter, or `local`, for an inbound call; "": unknown.
        source_address: IP address of the caller.
        upgrade: Whether the request asks for another protocol, such as WebSocket.
    """

    method: str = ""
    path: str = "/"
    query: Mapping[str, str] = {}
    headers: Mapping[str, str] = {}
    source: str = ""
    source_address: str = ""
    upgrade: bool = False
    source_datacenter: str = ""


class Failure(enum.Enum):
    """Failures of an attempt without a response."""

    CONNECT = "connect-failure"  #: no connection was made: nothing was sent
    RESET = "reset"  #: the connection broke before the head of the response
    TIMEOUT = "timeout"  #: the time limit of the attempt was over
    REFUSED_STREAM = "refused-stream"  #: the peer said that it did not begin


class Cause(enum.Enum):
    """Causes of failed attempts and refused calls, for the list of problems."""

    STATUS = "status"  #: a 5xx response of the program
    CONNECT = "connect"  #: no connection, and no more is known
    REFUSED = "refused"
    UNANSWERED = "unanswered"  #: no answer within the connect timeout
    UNREACHABLE = "unreachable"  #: the network reports that it has no route
    UNRESOLVED = "unresolved"  #: the host name has no address
    NOT_LISTENING = "not-listening"  #: the called sidecar can't connect to its program
    TLS = "tls"
    STALLED = "stalled"  #: TCP connects, but the TLS handshake does not end
    PROTOCOL = "protocol"  #: the response is not HTTP
    RESET = "reset"
    TIMEOUT = "timeout"
    ABANDONED = "abandoned"  #: the caller left before the response
    NO_INSTANCE = "no-instance"
    BREAKER = "breaker"
    BULKHEAD = "bulkhead"
    RATE_LIMIT = "rate-limit"
    DENIED = "denied"
    FAULT = "fault"


class Blame(enum.Enum):
    """Possible origins of a result. `raftreg.mesh.blame` says where each one counts."""

    SERVICE = "service"
    PAGE = "page"  #: an error of the program, such as 500, that other requests need not get
    DEADLINE = "deadline"  #: the caller left much less time than the configuration
    UPLOAD = "upload"  #: the caller had not sent its whole body
    CUSTOMER = "customer"  #: an instance began a request that a customer of an edge chose
    REQUEST = "request"  #: a healthy instance would have refused it, too


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """Result of one attempt.

    Attributes:
        status: HTTP status; 0 if there was no response, or if a plain TCP call succeeded.
        failure: Kind of the failure if there was no response; otherwise None.
        duration_s: Seconds until the head of the response, or until the failure.
        unbegun: Whether the responding sidecar did not pass the request on.
        blocked: `DENIED` or `RATE_LIMIT` if that sidecar refused the request for this reason.
        cause: Cause of a failure, if more is known than `failure` and `status` say.
        blame: Origin of the result.
    """

    status: int = 0
    failure: Failure | None = None
    duration_s: float = 0.0
    unbegun: bool = False
    blocked: Reason | None = None
    cause: Cause | None = None
    blame: Blame = Blame.SERVICE

    @property
    def failed(self) -> bool:
        """True if there was no response, or a server error (5xx)."""
        return self.failure is not None or self.status >= 500

    @property
    def timed_out(self) -> bool:
        """True if the time was over, here or at a later hop."""
        return self.failure is Failure.TIMEOUT or self.status == 504


class Reason(enum.Enum):
    """Reasons of errors from the proxy, for the header `X-Raftreg-Reason` and for metrics."""

    NO_ROUTE = "no-route"
    NO_INSTANCE = "no-healthy-instance"
    CIRCUIT_OPEN = "circuit-open"
    OVERLOAD = "overload"
    RATE_LIMIT = "rate-limit"
    DEADLINE = "deadline-exceeded"
    FAULT = "injected-fault"
    DENIED = "denied-by-intention"
    UPSTREAM_FAILED = "upstream-failed"
    BAD_REQUEST = "bad-request"


#: Reasons for which the mesh keeps calls from a service on purpose, by their value in the header.
BLOCKING: Final[Mapping[str | None, Reason]] = {
    each.value: each for each in (Reason.DENIED, Reason.RATE_LIMIT)
}


class Randomness(Protocol):
    """Source of random numbers, such as `random.Random`."""

    def random(self) -> float:
        """Return a number in [0, 1)."""
        ...
