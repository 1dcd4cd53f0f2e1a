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

from typing import ClassVar, Final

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
