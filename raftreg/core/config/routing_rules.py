"""Validation of service and proxy defaults, routers, splitters and resolvers.

`raftreg.core.config.entry_rules` calls the `check_…` functions with the name and the body of an
entry that matches its type. They raise `BadEntry` for the first broken rule.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from raftreg.core.config.chain import HASHING
from raftreg.core.config.common_rules import WILDCARD, header_refusal, http_conditions, require
from raftreg.core.config.entries.common import QueryMatch
from raftreg.core.config.entries.resilience import Resilience
from raftreg.core.config.entries.routing import (
    Failover,
    FailoverTarget,
    HashPolicy,
    LoadBalancer,
    ProxyDefaults,
    Redirect,
    Route,
    RouteDestination,
    RouteHTTPMatch,
    ServiceDefaults,
    ServiceResolver,
    ServiceRouter,
    ServiceSplitter,
    Split,
)
from raftreg.core.config.resilience_rules import resilience_refusal
from raftreg.core.results import quoted

RETRY_CONDITIONS: Final = frozenset(
    {
        "5xx",
        "cancelled",
        "connect-failure",
        "deadline-exceeded",
        "envoy-ratelimited",
        "gateway-error",
        "internal",
        "refused-stream",
        "reset",
        "reset-before-request",
        "resource-exhausted",
        "retriable-4xx",
        "unavailable",
    }
)
_SUBSET_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\Z")


# -- defaults --------------------------------------------------------------------------------------


def check_proxy_defaults(name: str, body: ProxyDefaults) -> None:
    """Check the body of a proxy-defaults entry."""
    del name
    _resilience(body.get("Raftreg"))


def _resilience(block: Resilience | None) -> None:
    """Check the `Raftreg` block; None if the entry has none."""
    refusal = resilience_refusal(block) if block is not None else None
    require(refusal is None, refusal or "")


def check_service_defaults(name: str, body: ServiceDefaults) -> None:
    """Check the body of a service-defaults entry."""
    require(name != WILDCARD, 'Name can\'t be "*"')
    _resilience(body.get("Raftreg"))
    upstreams = body.get("UpstreamConfig", {})
    require(
        not upstreams.get("Defaults", {}).get("Name"),
        "UpstreamConfig.Defaults.Name must be empty: defaults are for all upstreams",
    )
    for at, override in enumerate(upstreams.get("Overrides", ())):
        named = override.get("Name", "")
        require(named, f"UpstreamConfig.Overrides[{at}].Name is required")
        require(named != WILDCARD, f'UpstreamConfig.Overrides[{at}].Name can\'t be "*"')
    destination = body.get("Destination")
    if destination is not None:
        require(destination.get("Addresses"), "Destination.Addresses is required")
        require(destination.get("Port"), "Destination.Port is required")


# -- router ----------------------------------------------------------------------------------------


def check_router(name: str, body: ServiceRouter) -> None:
    """Check the body of a service-router entry."""
    del name
    for at, route in enumerate(body.get("Routes", ())):
        match = route.get("Match", {}).get("HTTP", {})
        http_conditions(f"Route[{at}] ", match)
        for number, param in enumerate(match.get("QueryParam", ())):
            _query_condition(f"Route[{at}] QueryParam[{number}] ", param)
        _destination(f"Route[{at}] ", route, match)


def _query_condition(where: str, param: QueryMatch) -> None:
    """Check a condition on a query parameter: a name, and exactly one kind of comparison."""
    require(param.get("Name"), f"{where}missing required Name field")
    require(
        sum(bool(param.get(kind)) for kind in ("Present", "Exact", "Regex")) == 1,
        f"{where}should only contain one of Present, Exact, or Regex",
    )


def _destination(where: str, route: Route, match: RouteHTTPMatch) -> None:
    """Check the destination of a route: rewriting, retries, timeouts and headers.

    Args:
        where: Path of the route, for error texts.
        route: The route.
        match: Its conditions on requests. `PrefixRewrite` needs one on the path.
    """
    destination = route.get("Destination", {})
    rewritable = match.get("PathExact") or match.get("PathPrefix")
    require(
        rewritable or not destination.get("PrefixRewrite"),
        f"{where}cannot make use of PrefixRewrite without configuring either PathExact or "
        "PathPrefix",
    )
    for condition in destination.get("RetryOn", ()):
        require(
            condition in RETRY_CONDITIONS,
            f"{where}RetryOn contains an invalid retry condition: {quoted(condition)}",
        )
    _not_negative(f"{where}RequestTimeout", destination.get("RequestTimeout", ""))
    _not_negative(f"{where}IdleTimeout", destination.get("IdleTimeout", ""))
    _headers(where, destination)


def _headers(where: str, given: RouteDestination | Split) -> None:
    """Check the request and response headers that a route or a split changes."""
    for field, changes in (
        ("RequestHeaders", given.get("RequestHeaders", {})),
        ("ResponseHeaders", given.get("ResponseHeaders", {})),
    ):
        lines = [*changes.get("Add", {}).items(), *changes.get("Set", {}).items()]
        for name, value in [*lines, *((name, "") for name in changes.get("Remove", ()))]:
            refusal = header_refusal(name, value)
            require(refusal is None, f"{where}{field}: {refusal}")


# -- splitter --------------------------------------------------------------------------------------


def check_splitter(name: str, body: ServiceSplitter) -> None:
    """Check the body of a service-splitter entry."""
    splits = body.get("Splits", [])
    require(splits, "Splits: no splits configured")
    seen = set()
    for at, split in enumerate(splits):
        service, subset = split.get("Service") or name, split.get("ServiceSubset", "")
        require(
            (service, subset) not in seen,
            f"Splits[{at}]: split destination occurs more than once: service={quoted(service)}, "
            f"subset={quoted(subset)}",
        )
        seen.add((service, subset))
        _headers(f"Splits[{at}].", split)
    total = sum(round(split.get("Weight", 0.0) * 100) for split in splits)
    require(
        total == 10_000, f"Splits: the sum of all split weights must be 100, not {total / 100:g}"
    )


# -- resolver --------------------------------------------------------------------------------------


def check_resolver(name: str, body: ServiceResolver) -> None:
    """Check the body of a service-resolver entry."""
    subsets = body.get("Subsets", {})
    for subset in subsets:
        require(subset, "Subset defined with empty name")
        require(
            _SUBSET_NAME.match(subset),
            f"Subset {quoted(subset)} is invalid: must be 1 to 63 characters of a-z 0-9 -",
        )
    default = body.get("DefaultSubset", "")
    require(
        not default or default in subsets, f"DefaultSubset {quoted(default)} is not a valid subset"
    )
    if "Redirect" in body:
        require(not body.get("Failover"), "Redirect and Failover cannot both be set")
        _redirect(name, body["Redirect"], subsets)
    for subset, failover in body.get("Failover", {}).items():
        _failover(name, subset, failover, subsets)
    _not_negative("ConnectTimeout", body.get("ConnectTimeout", ""))
    _not_negative("RequestTimeout", body.get("RequestTimeout", ""))
    _load_balancer(body.get("LoadBalancer", {}))


def _redirect(name: str, redirect: Redirect, subsets: Mapping[str, Any]) -> None:
    """Check the redirect of a resolver.

    Args:
        name: The resolver's service.
        redirect: The redirect.
        subsets: Subsets that the resolver defines.
    """
    require(any(redirect.values()), "Redirect is empty")
    _refuse_elsewhere("Redirect.", redirect)
    service, subset = redirect.get("Service", ""), redirect.get("ServiceSubset", "")
    if not service:
        require(not subset, "Redirect.ServiceSubset defined without Redirect.Service")
    _subset_exists("Redirect.", name, service, subset, subsets)


def _subset_exists(
    where: str, name: str, service: str, subset: str, subsets: Mapping[str, Any]
) -> None:
    """Require a subset of the resolver's own service to be defined in this resolver."""
    require(
        not subset or service not in ("", name) or subset in subsets,
        f"{where}ServiceSubset {quoted(subset)} is not a valid subset of {quoted(name)}",
    )


def _failover(name: str, subset: str, failover: Failover, subsets: Mapping[str, Any]) -> None:
    """Check the failover of a subset. Arguments are as in `_redirect`; "*" is for all subsets."""
    where = f"Bad Failover[{quoted(subset)}]: "
    require(subset == WILDCARD or subset in subsets, f"{where}not a valid subset")
    targets, datacenters = failover.get("Targets", ()), failover.get("Datacenters", ())
    service, other_subset = failover.get("Service", ""), failover.get("ServiceSubset", "")
    require(
        service or other_subset or targets or datacenters,
        f"{where}one of Service, ServiceSubset, Targets, or Datacenters is required",
    )
    _refuse_elsewhere(where, failover)
    _subset_exists(where, name, service, other_subset, subsets)
    for field in ("Datacenters", "ServiceSubset", "Service"):
        require(not (targets and failover.get(field)), f"{where}Targets cannot be set with {field}")
    for at, target in enumerate(targets):
        place = f"Bad Failover[{quoted(subset)}].Targets[{at}]: "
        _refuse_elsewhere(place, target)
        _subset_exists(
            place, name, target.get("Service", ""), target.get("ServiceSubset", ""), subsets
        )


def _refuse_elsewhere(where: str, place: Redirect | Failover | FailoverTarget) -> None:
    """Refuse fields that name other clusters: this registry has no peers."""
    for field in ("Peer", "SamenessGroup"):
        require(not place.get(field), f"{where}{field} is not supported: there are no peers")


def _load_balancer(balancer: LoadBalancer) -> None:
    """Check that the settings of a load balancer belong to its policy."""
    policy = balancer.get("Policy", "")
    for field, owner in (("RingHashConfig", "ring_hash"), ("LeastRequestConfig", "least_request")):
        require(
            policy == owner or field not in balancer,
            f"Bad LoadBalancer configuration. {field} specified for incompatible load balancing "
            f"policy {quoted(policy)}",
        )
    policies = balancer.get("HashPolicies", ())
    require(
        policy in HASHING or not policies,
        "Bad LoadBalancer configuration: HashPolicies specified for non-hash-based Policy: "
        f"{quoted(policy)}",
    )
    for at, each in enumerate(policies):
        _hash_policy(f"Bad LoadBalancer HashPolicy[{at}]: ", each)


def _hash_policy(where: str, policy: HashPolicy) -> None:
    """Check what a hash policy hashes: the client's address, or a field with its name."""
    field, value = policy.get("Field", ""), policy.get("FieldValue", "")
    if policy.get("SourceIP"):
        require(
            not field,
            f"{where}A single hash policy cannot hash both a source address and a {quoted(field)}",
        )
        require(not value, f"{where}A FieldValue cannot be specified when hashing SourceIP")
    require(value or not field, f"{where}Field {quoted(field)} was specified without a FieldValue")
    require(field or not value, f"{where}FieldValue requires a Field to apply to")
    if "CookieConfig" in policy:
        cookie = policy["CookieConfig"]
        require(field == "cookie", f"{where}cookie_config provided for {quoted(field)}")
        require(
            not (cookie.get("Session") and cookie.get("TTL", "0s") != "0s"),
            f"{where}a session cookie cannot have an associated TTL",
        )


def _not_negative(field: str, duration: str) -> None:
    """Refuse a negative duration."""
    require(not duration.startswith("-"), f"Bad {field} '{duration}', must be >= 0")
