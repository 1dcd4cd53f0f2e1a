"""Configuration entries of the services: timeouts, routing and intentions. No I/O."""

from collections.abc import Mapping
from typing import Any, Final

from jepsen_like.mesh.layout import API, EDITION, VERSIONS

#: Request timeout of the mesh, in seconds; shorter than the caller's, so that the response has a
#: reason.
REQUEST_S: Final = 9
TRY_S: Final = 2
#: Longest time that a circuit breaker stays open after the service has recovered, if neither health
#: checks nor the registry reported the outage.
OPEN_S_MAX: Final = 8
POLICIES: Final = ("round_robin", "random", "least_request", "peak_ewma")

Entry = dict[str, Any]


def defaults(service: str = API, policy: str = POLICIES[0]) -> Entry:
    """Return the service-defaults of a service: timeouts, load balancing and circuit breaker.

    Args:
        service: Name of the service.
        policy: Load balancing policy, one of `POLICIES`.
    """
    settings = {
        "Timeouts": {"Request": f"{REQUEST_S}s", "PerTry": f"{TRY_S}s"},
        # With a threshold, calls must also succeed while no instance has a lease.
        "Balance": {"Policy": policy, "PanicThreshold": 0.5},
        "Breaker": {"OpenMax": f"{OPEN_S_MAX}s"},
    }
    return {"Kind": "service-defaults", "Name": service, "Protocol": "http", "Raftreg": settings}


def intention(caller: str, *, allow: bool) -> Entry:
    """Return intentions of `api` that allow or deny one caller; all others are allowed."""
    sources = [{"Name": caller, "Action": "allow" if allow else "deny"}]
    return {"Kind": "service-intentions", "Name": API, "Sources": sources}


def splitter(weights: Mapping[str, int]) -> Entry:
    """Return a splitter that divides the calls to `edition` by version."""
    splits = [
        {"Weight": weight, "Service": API, "ServiceSubset": version}
        for version, weight in weights.items()
    ]
    return {"Kind": "service-splitter", "Name": EDITION, "Splits": splits}


def first() -> list[Entry]:
    """Return all entries that must exist before the first call, in the order of writing."""
    subsets = {each: {"Filter": f'Service.Meta.version == "{each}"'} for each in VERSIONS}
    return [
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
        defaults(),
        defaults(EDITION),
        {"Kind": "service-resolver", "Name": API, "Subsets": subsets},
        splitter(dict.fromkeys(VERSIONS, 100 // len(VERSIONS))),
    ]
