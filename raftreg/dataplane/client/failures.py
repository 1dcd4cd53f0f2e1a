"""Exceptions of `MeshClient`."""

from raftreg.errors import InvalidRequest, RaftregError, TooLarge, Unreachable
from raftreg.mesh.advice import advice
from raftreg.mesh.steps import Refusal
from raftreg.mesh.types import Reason


class NotInMesh(InvalidRequest):
    """The host of a URL is not a service name."""

    code = "not_in_mesh"


class NoConfiguration(Unreachable):
    """The local agent has not yet sent the configuration of a service; nothing was sent."""

    code = "no_configuration"


class MeshRefused(RaftregError):
    """A call failed. It had no effect, except in the case of the subclass `Unanswered`.

    Attributes:
        upstream: Service that was called.
        reason: Reason of the failure; a sidecar sends it as `X-Raftreg-Reason`.
        status: HTTP status that a sidecar would answer with; 0 if it would reset the connection.
        retry_after_s: Seconds after which a retry may succeed; 0 if unknown.
        attempts: Number of requests that were sent.
        detail: Details of the reason: `queue-full`, `timeout`, …
    """

    code = "mesh_refused"
    http_status = 503

    def __init__(self, upstream: str, refusal: Refusal, attempts: int, trouble: str = "") -> None:
        text = advice(refusal, attempts)
        if refusal.reason is Reason.NO_INSTANCE and "." in upstream:
            text += " To call a host outside the mesh, list it in `outside`."
        super().__init__(f"{upstream}: {text}{f' ({trouble})' if trouble else ''}")
        self.upstream = upstream
        self.reason = refusal.reason
        self.status = refusal.status
        self.retry_after_s = refusal.retry_after_s
        self.attempts = attempts
        self.detail = refusal.detail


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


def too_large(bytes_max: int) -> TooLarge:
    """Return the error for a response body that exceeds `MeshClient.body_bytes_max`."""
    return TooLarge(
        f"the response is longer than {bytes_max} bytes; read it in pieces, with `stream`"
    )
