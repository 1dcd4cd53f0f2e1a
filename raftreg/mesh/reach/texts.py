"""Fact and remedy of calls that are cut off, and the permissions to read them. Pure."""

from collections.abc import Iterator
from typing import Final

from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.catalog.sidecars import is_sidecar
from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.entries import SERVICE_DEFAULTS, SERVICE_INTENTIONS, SERVICE_RESOLVER
from raftreg.core.config.entries.gateway_effects import EXTERNAL
from raftreg.core.config.entry_table import CHAIN_KINDS
from raftreg.mesh.advice import STRICT_TEXT
from raftreg.mesh.reach.cuts import DENIALS, OF_DATACENTERS, Cut, Gap, Reach
from raftreg.mesh.reach.endpoints import STRICT
from raftreg.mesh.reach.route_changes import NEEDS_SIDECAR_TEXT
from raftreg.mesh.reach.supply import Cause
from raftreg.mesh.remedies import command, write_command
from raftreg.model import SERF_HEALTH, Check
from raftreg.problems import Read

#: Callers, and targets, that one text names.
_NAMED_MAX: Final = 5
_FILTER_CHARS_MAX: Final = 200
_FACTS: Final = {
    Cause.UNREGISTERED: "no instance of {service}{there} is registered",
    Cause.NO_PORT: "{service} is registered without a port",
    Cause.NO_SIDECAR: "no instance of {target} has a sidecar",
    Cause.CHANGED: "{target} " + NEEDS_SIDECAR_TEXT,
    Cause.FILTER: "{target} is empty, as no instance matches its filter ({filter})",
    Cause.UNHEALTHY: "{target} has no healthy instance",
    Cause.NO_WEIGHT: "all instances of {target} have the weight 0",
    Cause.NO_ADDRESS: "no instance of {target} has a sidecar with an IP address",
    Cause.NO_SNI: "{service} needs TLS, but is not listed with a name to verify (SNI)",
    Cause.NOT_JOINED: "no datacenter {other} is joined",
    Cause.NOT_GRANTED: "{other} does not grant {service} to {own}",
    Cause.INTENTION: "an intention denies calls to {service}",
    Cause.JWT: "the intentions of {service} require a JWT, which sidecars can't check",
}
_WITHOUT_EFFECT: Final = {
    Cause.NO_EFFECT: "no call is routed there",
    Cause.OWN_NAME: "that is this datacenter",
}
_REMEDIES: Final = {
    Cause.UNREGISTERED: "Start {service}{there}, or correct the name: "
    "`{services}` shows the registered ones.",
    Cause.NO_PORT: "Register it with its port.",
    Cause.NO_SIDECAR: "Start a sidecar beside each instance.",
    Cause.FILTER: "Start an instance that matches, or correct the filter.",
    Cause.UNHEALTHY: "`{why}` tells more.",
    Cause.NO_WEIGHT: "Register them with a weight above 0.",
    Cause.NO_ADDRESS: "Register the sidecars{there} by IP address, not by host name.",
    Cause.NO_EFFECT: "The failover of a subset replaces that of all subsets, and applies only to "
    "calls that go to the subset. Name {other} where the calls go: `{resolver}` shows the entry.",
    Cause.OWN_NAME: "Name the other datacenter as `raftreg datacenter list` does.",
    Cause.NOT_JOINED: "Join {other}, or correct the name: `raftreg datacenter list` shows the "
    "joined ones.",
    Cause.JWT: "Remove JWT from the entry that `{intentions}` shows.",
}


def fact(reach: Reach, cut: Cut, *, is_trial: bool = False, per_s: float = 0.0) -> str:
    """Say whose calls fail, and why. `per_s` counts the callers' calls on all routes."""
    path, callers = cut.path, _callers(cut)
    if why := _WITHOUT_EFFECT.get(cut.gaps[0].cause):
        names = ", ".join(gap.place.datacenter for gap in cut.gaps[:_NAMED_MAX])
        return f"The resolver of {cut.upstream.service} names {names} without effect: {why}."
    reasons = "; ".join(dict.fromkeys(_reason(reach, cut, gap) for gap in cut.gaps[:_NAMED_MAX]))
    if cut.is_latent and cut.gaps[0].place != path.places[0]:
        return f"The failover of {cut.upstream.service} can't work: {reasons}."
    calls = "Calls" if path.percent >= 100 else f"{path.percent:g} % of the calls"
    more = len(cut.callers) - len(callers)
    source = f" from {', '.join(callers)}{f' and {more} more' if more else ''}" if callers else ""
    route = " on one route" + rate(per_s, "all routes: ") if path.is_routed else rate(per_s)
    verb = "fail" if callers and not is_trial else "would fail"
    verb += " over" if cut.is_latent and len(cut.gaps) < len(path.places) else ""
    return f"{calls}{source} to {cut.upstream.service}{route} {verb}: {reasons}."


def rate(per_s: float, label: str = "") -> str:
    """Return a rate of calls to append to a phrase, such as " (3 a minute)"; "" for 0."""
    count, unit = (per_s, "second") if per_s >= 0.95 else (60 * per_s, "minute")
    return f" ({label}{count:{',.0f' if count >= 10 else '.2g'}} a {unit})" if per_s else ""


def remedy(reach: Reach, cut: Cut) -> str:
    """Return the next steps."""
    gaps = (cut.gaps[0], *(gap for gap in cut.gaps[1:_NAMED_MAX] if gap.cause in OF_DATACENTERS))
    return " ".join(dict.fromkeys(_step(reach, cut, gap) for gap in gaps))


def reads(cut: Cut) -> Iterator[Read]:
    """Yield the permissions for `fact`. The lack of an instance is a fact about all nodes."""
    for name in (cut.upstream.service, *_callers(cut)):
        yield "service", name
    for gap in cut.gaps:
        yield "service", gap.place.service
        if gap.cause not in OF_DATACENTERS:
            yield ("intention", gap.place.service) if gap.cause in DENIALS else ("node", "")
        if gap.cause is Cause.CHANGED:
            yield "intention", gap.place.service
        if gap.cause is Cause.NO_SNI:
            yield "service", EXTERNAL


def remedy_reads(reach: Reach, cut: Cut) -> Iterator[Read]:
    """Yield the further permissions for `remedy`."""
    for gap in cut.gaps:
        if _is_of_listing(reach, gap):
            yield "service", EXTERNAL
        for name in _granted(reach, gap) if gap.cause is Cause.NOT_GRANTED else ():
            yield "service", "" if name.endswith("*") else name


def outside_remedy(service: str) -> str:
    """Return the next step for an outside service that lacks its instance or its entry."""
    add, remove = command("external add", service, "URL"), command("external remove", service)
    return f"Run `{add}` again, or `{remove}` if it is no longer used."


def _is_of_listing(reach: Reach, gap: Gap) -> bool:
    """Return whether `raftreg external add` closes a gap by completing an outside service."""
    is_listed = fold(gap.place.service) in reach.routing.listed and not gap.place.datacenter
    return gap.cause is Cause.NO_SNI or (is_listed and gap.cause is Cause.UNREGISTERED)


def _callers(cut: Cut) -> list[str]:
    return sorted(each.name for each in cut.callers)[:_NAMED_MAX]


def _granted(reach: Reach, gap: Gap) -> tuple[str, ...]:
    return reach.others[gap.place.datacenter].granted or ()


def _words(reach: Reach, gap: Gap) -> dict[str, str]:
    """Return the values for `_FACTS` and `_REMEDIES`."""
    service, subset, other, wanted, _ = gap.place
    there = other and f" in {other}"
    return {
        "service": service,
        "target": f"subset {subset} of {service}{there}" if subset else service + there,
        "filter": wanted.filter[:_FILTER_CHARS_MAX],
        "other": other,
        "there": there,
        "services": command("services list", datacenter=[other] if other else []),
        "own": reach.routing.directory.name,
        "why": command("health", service=[service], datacenter=[other])
        if other
        else command("why", service),
        "resolver": command("config read", SERVICE_RESOLVER, service),
        "intentions": command("config read", SERVICE_INTENTIONS, service),
    }


def _reason(reach: Reach, cut: Cut, gap: Gap) -> str:
    text = _FACTS[gap.cause].format_map(_words(reach, gap))
    if gap.place.datacenter:  # its rows are untrusted
        return text
    if gap.place == cut.path.places[0] and fold(gap.place.service) != fold(cut.upstream.service):
        entries, name = reach.state.config, cut.upstream.service
        if kind := next((it for it in CHAIN_KINDS if entries.of_service(it, name)), ""):
            text += f"; the {kind} of {name} leads there"
    if gap.check is not None:
        return f"{text} ({_failure(reach, gap.check)})"
    if gap.cause is Cause.INTENTION:
        entries, service = reach.state.config, gap.place.service
        found = (intentions.deciding(entries, name, service) for name in _callers(cut))
        pairs = dict.fromkeys(f"{each.caller} => {each.destination}" for each in found if each)
        return f"{text} ({', '.join(pairs)})" if pairs else text
    return f"{text}, and {STRICT_TEXT}" if gap.cause is Cause.NO_SIDECAR else text


def _failure(reach: Reach, check: Check) -> str:
    """Describe the check that takes an instance out."""
    row = reach.state.catalog.service(check.node, check.service_id)
    owner = f"host {check.node}"
    if row is not None:
        owner = f"{'the sidecar' if is_sidecar(row) else row.id} on {check.node}"
    if is_maintenance(check.check_id):
        return f"{owner} is in maintenance"
    if check.check_id == SERF_HEALTH:
        return f"{owner} is silent"
    if row is not None and is_sidecar(row):
        is_alone = check.type == "alias"
        return f"{owner} has no instance" if is_alone else f"{owner} is down, or its instance is"
    return f"the check {check.name or check.check_id!r} of {owner} is {check.status.value}"


def _allowing_source(reach: Reach, caller: str, service: str) -> str:
    """Return the source of an intention that replaces the deciding one, or comes before it."""
    found = intentions.deciding(reach.state.config, caller, service)
    return intentions.caller_text(caller, found.peer if found else "")


def _step(reach: Reach, cut: Cut, gap: Gap) -> str:
    (service, _, other, *_), check = gap.place, gap.check
    if gap.cause is Cause.INTENTION:
        sources = (_allowing_source(reach, name, service) for name in _callers(cut))
        allow = (command("intention create --replace", each, service) for each in sources)
        return f"To allow them: `{' && '.join(allow)}`." if cut.callers else ""
    if gap.cause is Cause.CHANGED:
        return (
            f"Start a sidecar beside each instance of {service}, or remove PrefixRewrite or "
            f"RequestHeaders from the service-router or service-splitter of {cut.upstream.service}."
        )
    if _is_of_listing(reach, gap):
        return outside_remedy(service)
    if gap.cause is Cause.NOT_GRANTED:
        grants = (*_granted(reach, gap), service)
        update = command("datacenter update", reach.routing.directory.name, service=grants)
        return f"In {other}, run `{update}`."
    if check is not None and is_maintenance(check.check_id) and not other:
        instance = [check.service_id] if check.service_id else []
        return f"Run `{command('maint --disable', node=[check.node], service=instance)}`."
    text = _REMEDIES[gap.cause].format_map(_words(reach, gap))
    if gap.cause is Cause.NO_SIDECAR and not other:
        row = next(reach.state.catalog.iter_instances(service), None)
        if row is not None and reach.state.catalog.check(row.node, SERF_HEALTH) is None:
            add = command("external add", service, "URL")
            text += f" If it is an outside service, run `{add}`: strict exempts those."
        return f"{text} To allow plaintext calls instead: `{_not_strict(reach, service)}`."
    return text


def _not_strict(reach: Reach, service: str) -> str:
    """Return the command that ends the strict mode of one service."""
    entries = reach.state.config
    name = entries.spelling(SERVICE_DEFAULTS, service)
    mode = "permissive" if entries.proxy_defaults().get("MutualTLSMode") == STRICT else ""
    body = {**entries.defaults(name), "MutualTLSMode": mode}
    return write_command({"Kind": SERVICE_DEFAULTS, "Name": name, **body})
