"""Error classes of raftreg.

Each class answers the two questions that decide what a caller may do next:

* Who caused the error, the caller or the server? (`http_status`, `exit_code`)
* May the request have taken effect? (`definite`: False means yes)

HTTP responses, exit codes of the CLI and the client's retries are all derived from these
attributes.

All failures of the cluster and of the connection to it have status 500. Programs written for Consul
retry only after a 500 or a lost connection (`IsRetryableError` of its Go client), and give up their
locks after a 503. The header `X-Raftreg-Error` names the kind of error for clients that know it.
"""

from enum import Enum
from typing import Any, ClassVar, Final

#: Message for an unknown token, as in Consul.
ACL_NOT_FOUND: Final = "ACL not found"


class RaftregError(Exception):
    """Base class of all errors of raftreg.

    Args:
        message: A sentence for people: the problem, its place, and the next step.
    """

    code: ClassVar[str] = "internal"
    http_status: ClassVar[int] = 500
    #: True: the request has no effect. False: it may have taken effect, or still will.
    definite: ClassVar[bool] = True
    exit_code: ClassVar[int] = 1
    #: The failed request was a read: it changed nothing, whatever `definite` says.
    of_read: bool = False

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message

    @property
    def explained(self) -> str:
        """The message and the notes of the error, such as a remedy; for logs."""
        return ". ".join((self.message, *getattr(self, "__notes__", ())))

    @property
    def may_have_taken_effect(self) -> bool:
        """True for a change whose outcome is unknown; always False for a read."""
        return not self.definite and not self.of_read


class InvalidRequest(RaftregError):
    """The request is invalid; a retry fails again."""

    code = "invalid_request"
    http_status = 400
    exit_code = 2


class Forbidden(RaftregError):
    """The caller is not allowed to do this."""

    code = "forbidden"
    http_status = 403
    exit_code = 3


class NotFound(RaftregError):
    """The named object does not exist."""

    code = "not_found"
    http_status = 404
    exit_code = 4


class MethodNotAllowed(RaftregError):
    """The path exists but does not support the method."""

    code = "method_not_allowed"
    http_status = 405
    exit_code = 2


class Conflict(RaftregError):
    """A transaction was rolled back, or a precondition failed."""

    code = "conflict"
    http_status = 409
    exit_code = 5


class Gone(RaftregError):
    """The history does not reach back to the requested time, or no longer has a former value."""

    code = "gone"
    http_status = 410
    exit_code = 4


class TooLarge(RaftregError):
    """A body, value or frame exceeds its limit."""

    code = "too_large"
    http_status = 413
    exit_code = 2


class StoreFull(RaftregError):
    """The store has reached its quota, or a server's disk is full. Nothing was proposed.

    A retry fails again until data is deleted or an operator makes room.
    """

    code = "store_full"
    http_status = 507
    exit_code = 5


class Rejected(RaftregError):
    """The state machine refused the command (`apply` returned `Refused`)."""

    code = "rejected"
    http_status = 500
    exit_code = 5


class NoLeader(RaftregError):
    """No leader is known. The request was not proposed, so a retry is safe.

    Args:
        message: The reason, with or without `TEXT` before it; empty if it is unknown.
    """

    code = "no_leader"
    http_status = 500
    exit_code = 6
    #: Consul's text, by which clients recognize this error. Every message begins with it.
    TEXT: ClassVar[str] = "No cluster leader"

    def __init__(self, message: str = "") -> None:
        if not message.startswith(self.TEXT):
            message = f"{self.TEXT}: {message}" if message else self.TEXT
        super().__init__(message)


class Excluded(NoLeader):
    """This server was removed from its cluster, or is a copy: it will never have a leader again."""


class NotProposed(RaftregError):
    """The request did not enter the log: a queue was full, or the server is stopping."""

    code = "not_proposed"
    http_status = 500
    exit_code = 6


class UnknownOutcome(RaftregError):
    """The request was proposed but its outcome is unknown: it may still be committed."""

    code = "unknown_outcome"
    http_status = 500
    definite = False
    exit_code = 7


class Unreachable(RaftregError):
    """No server could be reached; nothing was sent."""

    code = "unreachable"
    http_status = 500
    exit_code = 8


class NotHttp(Unreachable):
    """The port serves another protocol than HTTP; no request was sent."""

    code = "not_http"


class ConnectionLost(RaftregError):
    """The connection broke after the request had been sent; it may have taken effect."""

    code = "connection_lost"
    http_status = 500
    definite = False
    exit_code = 7


class DeadlineExceeded(RaftregError):
    """The deadline passed without a response; the request may have taken effect."""

    code = "deadline_exceeded"
    http_status = 500
    definite = False
    exit_code = 7


class ConfigurationError(RaftregError):
    """A flag, an environment variable or a settings file has an invalid value."""

    code = "configuration"
    http_status = 400
    exit_code = 2


class TlsFailed(Unreachable):
    """Client and server could not agree on a TLS connection; no request was processed."""

    code = "tls_failed"


class BadAnswer(RaftregError):
    """The response does not follow this API: another program has the port, or a proxy is broken."""

    code = "bad_answer"
    definite = False
    exit_code = 8


class LockLost(RaftregError):
    """The lock or its session has ended; the work that it protects must stop."""

    code = "lock_lost"
    http_status = 409
    exit_code = 5


class HandedOver(LockLost):
    """The work under a lock has ended early, because its host is drained."""


class NoPath(Rejected):
    """Another datacenter is not joined, or does not answer. The request had no effect."""

    code = "no_path_to_datacenter"
    exit_code = 8


class NoPathToJoin(NoPath):
    """Two datacenters can't be joined, because one does not reach the other."""

    code = "datacenter_unreachable"


class IssuerDown(Rejected):
    """A healthy server can't verify a login now. Another server, or a retry, may succeed."""

    code = "issuer_down"
    exit_code = 6


class NotInMesh(InvalidRequest):
    """The host of a URL is not a service name."""

    code = "not_in_mesh"


class NoConfiguration(Unreachable):
    """The local agent has not yet sent the configuration of a service; nothing was sent."""

    code = "no_configuration"


class MeshRefused(RaftregError):
    """A mesh call failed. It had no effect, except in the case of the subclass `Unanswered`.

    Attributes:
        upstream: Service that was called.
        reason: A `raftreg.dataplane.client.Reason`; a sidecar sends it as `X-Raftreg-Reason`.
        status: HTTP status that a sidecar would answer with; 0 if it would reset the connection.
        retry_after_s: Seconds after which a retry may succeed; 0 if unknown.
        attempts: Number of requests that were sent.
        detail: Details of the reason: `queue-full`, `timeout`, …
    """

    code = "mesh_refused"
    http_status = 503

    def __init__(self, upstream: str, refusal: Any, attempts: int, trouble: str) -> None:
        super().__init__(f"{upstream}: {trouble}")
        self.upstream = upstream
        self.reason: Enum = refusal.reason
        self.status: int = refusal.status
        self.retry_after_s: float = refusal.retry_after_s
        self.attempts = attempts
        self.detail: str = refusal.detail


class Unanswered(MeshRefused):
    """A request was sent and got no response, so it may have taken effect."""

    code = "mesh_unanswered"
    http_status = 502
    exit_code = 7
    definite = False


class BadStatus(RaftregError):
    """A response has an error status (`Response.raise_for_status`).

    Attributes:
        status: HTTP status.
    """

    code = "bad_status"
    http_status = 502

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status
