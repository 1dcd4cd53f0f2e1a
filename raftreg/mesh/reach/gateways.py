"""Problems of edges and outside services themselves. Pure.

Their calls are judged like all others, in `cuts`. An `ingress-gateway` entry counts only if `edge
add` wrote it, or if its edge is registered: others may come from Consul, and never be meant to run.
"""

from collections.abc import Callable, Iterator
from typing import Final

from raftreg.core.config.common_rules import is_http
from raftreg.core.config.entries import INGRESS_GATEWAY, SERVICE_DEFAULTS
from raftreg.core.config.entries.gateway_effects import EDGE_MARK, EXTERNAL, closed_because
from raftreg.core.config.entries.gateways import IngressGateway
from raftreg.core.config.entry_table import CHAIN_KINDS
from raftreg.mesh import outside
from raftreg.mesh.edge import EDGE
from raftreg.mesh.reach.cuts import Reach
from raftreg.mesh.reach.texts import outside_remedy
from raftreg.mesh.reach.upstreams import Upstream, fallbacks, overrides_of, settings_blocks
from raftreg.mesh.remedies import command
from raftreg.problems import SETTLE_S, Found, Problem, Read
from raftreg.wording import listed

_ALL_NODES: Final = ("node", "")
_ENTRY: Final = ("service", EXTERNAL)


def gateway_problems(reach: Reach) -> Found:
    """Yield the problems of all edges and outside services."""
    entries, catalog = reach.state.config, reach.state.catalog
    for name in entries.names(INGRESS_GATEWAY):
        if entry := entries.body(INGRESS_GATEWAY, name):
            yield from _of_edge(reach, name, entry)
        yield None
    for name in catalog.service_names():
        row = next(catalog.iter_instances(name), None)
        is_edge = row is not None and row.kind == INGRESS_GATEWAY
        yield _without_sites(reach, name) if is_edge else None
    for linked in reach.routing.listed.values():
        yield _incomplete(reach, linked["Name"])
    yield from _ignored(reach)


def outside_warnings(
    before: Reach, after: Reach, shows: Callable[[Read], bool]
) -> Iterator[str | None]:
    """Yield the entries that a write makes ineffective."""
    known = set()
    for old in _ignored(before):
        known.add(old and old.fact)
        yield None
    for new in _ignored(after):
        yield new.fact if new and new.fact not in known and all(map(shows, new.reads)) else None


# -- edges -----------------------------------------------------------------------------------------


def _of_edge(reach: Reach, name: str, entry: IngressGateway) -> Found:
    rows = reach.edges(name)
    if any(map(reach.runs, rows)):
        yield from _closed(name, entry)
        yield from _wrong_protocols(reach, name)
    elif entry.get("Listeners") and (rows or EDGE_MARK in entry.get("Meta", {})):
        # An edge goes on serving while only its agent is down.
        state = "has no healthy instance" if rows else "does not run, so its sites are offline"
        unit = "sudo systemctl enable --now raftreg-edge"
        start = unit if name == EDGE else command("edge run", name=[name])
        see = f"`{command('why', name)}` tells more. " if rows else ""
        yield Problem(
            "edge_down",
            f"The edge {name!r} {state}.",
            f"{see}Start it on the host of the front proxy: `{start}`. If it is no longer used, "
            f"run `{command('config delete', INGRESS_GATEWAY, name)}`.",
            subject=f"service {name}",
            reads=(("service", name), _ALL_NODES),
            after_s=SETTLE_S,
        )


def _closed(name: str, entry: IngressGateway) -> Iterator[Problem]:
    read = command("config read", INGRESS_GATEWAY, name)
    for listener in entry.get("Listeners", ()):
        if why := closed_because(entry, listener):
            port = listener.get("Port", 0)
            yield Problem(
                "edge_listener_unusable",
                f"The edge {name!r} does not open port {port}: {why}.",
                f"Correct or remove that listener: `{read}` shows the entry.",
                subject=f"service {name}",
                part=str(port),
                reads=(("service", name),),
            )


def _wrong_protocols(reach: Reach, name: str) -> Found:
    """Yield HTTP listeners with services of TCP. Writes refuse those, except by an override."""
    entries = reach.state.config
    for listener in reach.listeners(name):
        wrong = []
        for service in () if listener.tcp else dict.fromkeys(listener.hosts.values()):
            overrides = overrides_of(entries, name, service)
            own = Upstream(key="", service=service).with_overrides(overrides).protocol
            if not is_http(own or entries.protocol(service)):
                wrong.append(service)
            yield None
        if wrong:
            yield Problem(
                "edge_listener_unusable",
                f"Port {listener.port} of the edge {name!r} takes HTTP, but the edge has the "
                f"protocol tcp for {listed(wrong)}: those requests fail.",
                'Set "Protocol": "http" in their service-defaults, and remove other protocols from '
                f"UpstreamConfig in `{command('config read', SERVICE_DEFAULTS, name)}`.",
                subject=f"service {name}",
                part=str(listener.port),
                reads=tuple(("service", each) for each in (name, *wrong)),
            )


def _without_sites(reach: Reach, name: str) -> Problem | None:
    entry = reach.state.config.body(INGRESS_GATEWAY, name)
    if (entry and entry.get("Listeners")) or not any(map(reach.runs, reach.edges(name))):
        return None
    add = command("edge add", "HOST", "SERVICE", name=[] if name == EDGE else [name])
    return Problem(
        "edge_without_sites",
        f"The edge {name!r} runs, but has no site, so it opens no port for customers.",
        f"Run `{add}`, or stop the edge.",
        warning=True,
        subject=f"service {name}",
        reads=(("service", name), _ALL_NODES),
        after_s=SETTLE_S,
    )


# -- outside services ------------------------------------------------------------------------------


def _incomplete(reach: Reach, service: str) -> Problem | None:
    """Return a warning if a listed service can't be called. With callers, a cut replaces it."""
    catalog = reach.state.catalog
    why = outside.unverifiable(reach.routing.listed, catalog, service)
    if not why and next(catalog.iter_instances(service), None) is None:
        why = "it is listed, but has no instance"
    if not why:
        return None
    return Problem(
        "outside_unusable",
        f"The outside service {service} can't be called: {why}.",
        outside_remedy(service),
        warning=True,
        subject=f"service {service}",
        reads=(("service", service), _ENTRY, _ALL_NODES),
        after_s=SETTLE_S,
        effect_of="no_usable_instance",
    )


def _ignored(reach: Reach) -> Found:
    for linked in reach.routing.listed.values():
        yield _ignored_fallback(reach, linked["Name"])
    for service in reach.leaking:
        yield _ignored_routing(reach, service)


def _ignored_fallback(reach: Reach, service: str) -> Problem | None:
    entries = reach.state.config
    if not reach.needs_tls(service) or not fallbacks(settings_blocks(entries, service)):
        return None
    return Problem(
        "outside_entry_ignored",
        f"The fallbacks of {service} to other services are ignored: its requests may only be sent "
        "with verified TLS.",
        "Remove those steps from Fallback, in its service-defaults or in proxy-defaults.",
        warning=True,
        subject=f"service {service}",
        part="fallback",
        reads=(("service", service), _ENTRY),
    )


def _ignored_routing(reach: Reach, service: str) -> Problem:
    entries = reach.state.config
    keys = ((kind, entries.spelling(kind, service)) for kind in CHAIN_KINDS)
    see = ", ".join(f"`{command('config read', *key)}`" for key in keys if key in entries)
    return Problem(
        "outside_entry_ignored",
        f"Router, splitter and resolver of {service} are ignored: its requests may only be sent "
        "with verified TLS, but these lead to another datacenter or to a service without it.",
        f"Let them lead only to outside services with an https URL, or delete them: see {see}.",
        warning=True,
        subject=f"service {service}",
        part="routing",
        reads=(("service", service), _ENTRY),
    )
