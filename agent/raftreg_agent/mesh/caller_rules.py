"""The intentions that the caller's proxy applies, as no sidecar of the called service does. Pure.

That concerns outside services, and instances that are called in plaintext.
"""

from typing import NamedTuple

from raftreg.core.config.entries.gateways import LinkedService
from raftreg.mesh.intention import CallerRules
from raftreg.mesh.outside import Outside, tls_of
from raftreg.mesh.proxy_config import Endpoint, Health
from raftreg.mesh.reach.route_changes import NEEDS_SIDECAR_TEXT, needs_sidecar


class Guarded(NamedTuple):
    """How a proxy calls a target with plaintext instances; see `ProxyConfig`."""

    endpoints: tuple[Endpoint, ...]
    rules: CallerRules | None = None
    refusal: str = ""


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
    changed: frozenset[str],
) -> Guarded:
    """Decide about a target with plaintext instances, for a caller that intentions restrict.

    Args:
        endpoints: Instances of the target.
        rules: The intentions.
        caller: Service of the proxy.
        protocol: Protocol of the target.
        changed: Parts of a request that the routes to the target change.
    """
    secure = tuple(each for each in endpoints if each.secure)
    if rules.access().shut_out(caller):
        return Guarded(secure, rules)
    if needs_sidecar(rules, caller, changed):
        refusal = f"the service {NEEDS_SIDECAR_TEXT}: start one, or remove that change"
        return Guarded(secure, refusal="" if secure else refusal)
    # raftreg's sidecar carries HTTP/2 as TCP, so it would deny what a called Envoy allows.
    if protocol != "http" and any(it.weight and it.health is not Health.CRITICAL for it in secure):
        return Guarded(secure)
    return Guarded(endpoints, rules)
