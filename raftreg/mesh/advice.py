"""Explanations of refusals, with advice for the caller. Pure."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from raftreg.mesh.route import Target
from raftreg.mesh.steps import Refusal
from raftreg.mesh.types import Cause, Failure, Reason

STRICT_TEXT: Final = "its MutualTLSMode is strict"
#: Targets that one refusal names.
NAMED_MAX: Final = 4


def advice(refusal: Refusal, attempts: int = 0) -> str:
    """Explain why a call was refused, and what can help.

    Args:
        refusal: The refusal.
        attempts: Number of requests that were sent; 0: unknown.
    """
    return _ADVICE[refusal.reason](refusal, _in_attempts(attempts))


def missing(targets: Sequence[Target]) -> str:
    """Return the detail of a refusal because no instance is healthy.

    Args:
        targets: Targets without instances, in the order in which they were tried.

    Returns:
        Names separated by commas; a whole sentence if a target is strict, remote or outside.
    """
    refusals = list(dict.fromkeys(each.refusal for each in targets if each.refusal))[:NAMED_MAX]
    targets = [each for each in targets if not each.refusal][:NAMED_MAX]
    near = dict.fromkeys(each.name for each in targets if not each.remote)
    far = [f"{each.name!r} of datacenter {each.datacenter!r}" for each in targets if each.remote]
    if refusals:
        names = " or ".join((*near, *far))
        others = [f"there is no healthy instance of {names}"] if names else []
        return "; ".join((*others, *refusals, "`raftreg status` tells more"))
    if not far and any(each.strict for each in targets):
        return (
            f"there is no healthy instance of {' or '.join(near)} with a sidecar, and "
            f"{STRICT_TEXT}; `raftreg status` names cause and remedy"
        )
    if not far and any(each.outside for each in targets):
        return (
            f"there is no usable instance of {' or '.join(near)}; `raftreg external list` shows "
            "the outside services"
        )
    if not far:
        return ",".join(near)
    return (
        f"there is no healthy instance of {' or '.join((*near, *far))}; another datacenter must be "
        "joined, and its instances need a sidecar with an IP address"
    )


def _in_attempts(attempts: int) -> str:
    if not attempts:
        return ""
    return " in one attempt" if attempts == 1 else f" in {attempts} attempts"


def _no_response(refusal: Refusal, tried: str) -> str:
    if " " in refusal.detail:  # a sentence, not the name of a failure
        return refusal.detail
    if refusal.cause is Cause.TLS:
        return f"no answer{tried}: TLS failed"
    return f"no answer{tried}: {_FAILURES.get(refusal.detail, refusal.detail)}"


def _no_instance(refusal: Refusal, tried: str) -> str:
    del tried
    if " " in refusal.detail:  # a sentence, not names
        return refusal.detail
    return (
        f"there is no healthy instance of {_services(refusal)}; is it registered by this name, "
        "passing, and out of maintenance?"
    )


def _breaker_open(refusal: Refusal, tried: str) -> str:
    del tried
    wait_s = refusal.retry_after_s
    then = f"it lets test calls through in {wait_s:.1f} s" if wait_s else "test calls are running"
    return f"the circuit breaker of {_services(refusal)} is open, as too many calls failed; {then}"


def _services(refusal: Refusal) -> str:
    """Return the services and subsets that could not be called."""
    return refusal.detail.replace(",", " or ") or "the service"


_FAILURES: Final[Mapping[str, str]] = {
    Failure.CONNECT.value: "no connection could be made",
    Failure.RESET.value: "the connection broke before the answer came",
    Failure.TIMEOUT.value: "the time limit of a try was over",
    Failure.REFUSED_STREAM.value: "the service refused the request before it began with it",
}
_ADVICE: Final[Mapping[Reason, Callable[[Refusal, str], str]]] = {
    Reason.NO_ROUTE: lambda refusal, tried: (
        refusal.detail
        or "no route takes this request; its service-router entry says which are taken"
    ),
    Reason.NO_INSTANCE: _no_instance,
    Reason.CIRCUIT_OPEN: _breaker_open,
    Reason.OVERLOAD: lambda refusal, tried: (
        f"too many calls are open at one time ({refusal.detail}); make fewer, or raise the limits "
        "in Bulkhead of its service-defaults"
    ),
    Reason.RATE_LIMIT: lambda refusal, tried: (
        f"over the rate limit; the next call is allowed in {refusal.retry_after_s:.1f} s"
    ),
    Reason.DEADLINE: lambda refusal, tried: (
        f"the time limit of the call passed without an answer{tried}"
    ),
    Reason.FAULT: lambda refusal, tried: (
        "a fault injected for a test, set in Faults of its service-defaults"
    ),
    Reason.DENIED: lambda refusal, tried: f"an intention denies the call ({refusal.detail})",
    Reason.UPSTREAM_FAILED: _no_response,
    Reason.BAD_REQUEST: lambda refusal, tried: f"the request can't be read: {refusal.detail}",
}
