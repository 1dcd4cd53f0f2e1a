"""The intentions that the caller's proxy applies, as no sidecar of the called service does. Pure.

That concerns outside services, and instances that are called in plaintext. A sidecar sees a request
after the changes of its route, and the caller's proxy before them. If permissions depend on such a
change, plaintext instances get no calls.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import LOCAL
from raftreg.mesh.intention import CallerRules
from raftreg.mesh.outside import Outside, tls_of
from raftreg.mesh.proxy_config import Endpoint, Health
from raftreg.mesh.route import Routed

_NEEDS_SIDECAR: Final = (
    "the service needs a sidecar, as a route changes the path or a header that its intentions test"
)


class Guarded(NamedTuple):
    """How a proxy calls a target with plaintext instances; see `ProxyConfig`."""

    endpoints: tuple[Endpoint, ...]
    rules: CallerRules | None = None
    refusal: str = ""


def rules_of(service: str, caller: str, entries: ConfigTable) -> CallerRules:
    """Return the intentions for the calls of a local caller to a service."""
    covering = intentions.matching_destination(entries, service)
    return CallerRules(
        intentions=tuple(
            replace(each, peer="")
            for each in intentions.for_datacenter(entries, covering, LOCAL)
            if fold(each.source) in (fold(caller), intentions.WILDCARD)
        ),
        needs_token=intentions.needs_token(entries, service),
    )


def outside_of(linked: LinkedService, rules: CallerRules) -> Outside:
    """Return how a proxy calls a listed service."""
    return Outside(
        tls=tls_of(linked),
        keeps_host=linked.get("DisableAutoHostRewrite", False),
        intentions=rules.intentions,
        needs_token=rules.needs_token,
    )


def guarded(
    endpoints: tuple[Endpoint, ...],
    rules: CallerRules,
    caller: str,
    protocol: str,
    legs: Iterable[Routed],
) -> Guarded:
    """Decide about a target with plaintext instances, for a caller that intentions restrict.

    Args:
        endpoints: Instances of the target.
        rules: The intentions.
        caller: Service of the proxy.
        protocol: Protocol of the target.
        legs: All routes to the target.
    """
    secure = tuple(each for each in endpoints if each.secure)
    if rules.access().shut_out(caller):
        return Guarded(secure, rules)
    if any(_changes_verdict(leg, rules) for leg in legs):
        return Guarded(secure, refusal="" if secure else _NEEDS_SIDECAR)
    # raftreg's sidecar carries HTTP/2 as TCP, so it would deny what a called Envoy allows.
    if protocol != "http" and any(it.weight and it.health is not Health.CRITICAL for it in secure):
        return Guarded(secure)
    return Guarded(endpoints, rules)


def _changes_verdict(leg: Routed, rules: CallerRules) -> bool:
    """Return whether a route changes a part of the request that a permission tests."""
    changes = leg.request
    changed = changes.removed | {name for name, _ in (*changes.put, *changes.added)}
    for intention in rules.intentions:
        for permission in intention.permissions:
            http = permission.get("HTTP", {})
            if leg.rewrite is not None and any(name.startswith("Path") for name in http):
                return True
            if any(each.get("Name", "").lower() in changed for each in http.get("Header", ())):
                return True
    return False
