"""Queries about the mesh: endpoints that accept mTLS, and services behind gateways."""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic, fold
from raftreg.core.config.entries import INGRESS_GATEWAY, TERMINATING_GATEWAY
from raftreg.core.config.entries.gateways import IngressGateway, LinkedService, TerminatingGateway
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.reads import (
    Found,
    MetaFilter,
    ServiceEntry,
    entries_of,
    look_up,
    topics_config,
    topics_instances,
    with_checks,
)
from raftreg.core.state import State
from raftreg.model import SERVER_SERVICE

WILDCARD = "*"


class GatewayService(msgspec.Struct, frozen=True, kw_only=True):
    """A service behind a gateway.

    Attributes:
        gateway: Name of the gateway.
        kind: Kind of the gateway's configuration entry.
        hosts: Host names of the service at an ingress gateway.
        linked: TLS settings of a terminating gateway for the service; empty for an ingress gateway.
        from_wildcard: The gateway's entry has "*" instead of this service's name.
    """

    gateway: str
    kind: str
    service: str
    port: int = 0
    protocol: str = ""
    hosts: tuple[str, ...] = ()
    linked: LinkedService = {}
    from_wildcard: bool = False
    create_index: int = 0
    modify_index: int = 0


def connected(
    catalog: Catalog, name: str, tags: Sequence[str] = (), node_meta: MetaFilter = ()
) -> Found[Iterable[ServiceEntry | None]]:
    """`look_up` the mesh endpoints of a service (proxies, native instances) by node and id."""
    index = catalog.last_change(topics_connected(name))
    found = look_up(
        catalog, name, lambda at, rows: entries_of(at, rows, tags, node_meta), connected=True
    )
    return Found(index, found)


def topics_connected(name: str) -> tuple[Topic, ...]:
    """Return the topics of `connected`."""
    return (("connect", fold(name)),)


def health_connected(
    catalog: Catalog,
    name: str,
    tags: Sequence[str] = (),
    passing_only: bool = False,
    node_meta: MetaFilter = (),
) -> Found[list[ServiceEntry]]:
    """Return the mesh endpoints of a service with the checks that decide their health."""
    index = catalog.last_change(topics_health_connected(name))
    rows = entries_of(catalog, catalog.connected(name), tags, node_meta)
    return Found(index, with_checks(catalog, rows, passing_only=passing_only))


def topics_health_connected(name: str) -> tuple[Topic, ...]:
    """Return the topics of `health_connected`."""
    return (("connect", fold(name)), ("connect-checks", fold(name)))


# -- gateways --------------------------------------------------------------------------------------


def gateway_services(state: State, gateway: str) -> Iterator[GatewayService | None]:
    """Yield the services behind a gateway, and None for each one that its "*" does not stand for.

    The index of the result is `gateways_index`.
    """
    yield from _behind_ingress(state, gateway)
    yield from _behind_terminating(state, gateway)


def topics_gateway_services() -> tuple[Topic, ...]:
    """Return the topics of `gateway_services`."""
    kinds = (*topics_config(INGRESS_GATEWAY), *topics_config(TERMINATING_GATEWAY))
    return (*kinds, ("services", ""), ("instances", ""))


def ingress_instances(
    state: State, service: str, *, passing_only: bool = False
) -> Found[list[ServiceEntry]]:
    """Return the instances of all ingress gateways that expose a service, with their checks."""
    names = [name for name in state.config.names(INGRESS_GATEWAY) if _exposes(state, name, service)]
    rows = [
        row
        for name in names
        for row in state.catalog.instances(name)
        if row.kind == INGRESS_GATEWAY
    ]
    entries = entries_of(state.catalog, rows)
    found = with_checks(state.catalog, entries, passing_only=passing_only)
    index = max(gateways_index(state), state.catalog.last_change(topics_ingress()))
    return Found(index, found)


def topics_ingress() -> tuple[Topic, ...]:
    """Return the topics of `ingress_instances`."""
    return (*topics_config(INGRESS_GATEWAY), *topics_instances(), ("check-state", ""))


def gateways_index(state: State) -> int:
    """Return the index of the last change that may affect the services behind any gateway."""
    table = state.config
    return max(
        table.last_change(INGRESS_GATEWAY),
        table.last_change(TERMINATING_GATEWAY),
        state.config_deleted,
        state.catalog.last_change(topics_gateway_services()),
    )


def _exposes(state: State, gateway: str, service: str) -> bool:
    """Return whether a service is among those of `_behind_ingress`."""
    body: IngressGateway | None = state.config.body(INGRESS_GATEWAY, gateway)
    protocols = set()
    for listener in () if body is None else body.get("Listeners", ()):
        names = [each.get("Name") for each in listener.get("Services", ())]
        if service in names and service != WILDCARD:
            return True
        if WILDCARD in names:
            protocols.add(listener.get("Protocol") or "tcp")
    return (
        bool(protocols)
        and state.config.protocol(service) in protocols
        and _is_plain(state, service)
    )


def _behind_ingress(state: State, gateway: str) -> Iterator[GatewayService | None]:
    """Yield the services that the listeners of an ingress gateway expose."""
    table: ConfigTable = state.config
    body: IngressGateway | None = table.body(INGRESS_GATEWAY, gateway)
    if body is None:
        return
    entry = table[INGRESS_GATEWAY, gateway]
    for listener in body.get("Listeners", ()):
        protocol = listener.get("Protocol") or "tcp"
        for service in listener.get("Services", ()):
            for name in _named(state, service.get("Name", ""), protocol):
                yield (
                    GatewayService(
                        gateway=gateway,
                        kind=INGRESS_GATEWAY,
                        service=name,
                        port=listener.get("Port", 0),
                        protocol=protocol,
                        hosts=tuple(service.get("Hosts", ())),
                        from_wildcard=service.get("Name") == WILDCARD,
                        create_index=entry.create_index,
                        modify_index=entry.modify_index,
                    )
                    if name
                    else None
                )


def _behind_terminating(state: State, gateway: str) -> Iterator[GatewayService | None]:
    """Yield the services outside the mesh that a terminating gateway reaches.

    The settings of "*" apply only to services that the entry does not name.
    """
    table: ConfigTable = state.config
    body: TerminatingGateway | None = table.body(TERMINATING_GATEWAY, gateway)
    if body is None:
        return
    entry = table[TERMINATING_GATEWAY, gateway]
    given = body.get("Services", [])
    named = {service.get("Name", "") for service in given}
    for service in given:
        wild = service.get("Name") == WILDCARD
        for name in _named(state, service.get("Name", ""), ""):
            if not name or (wild and name in named):
                yield None
                continue
            yield GatewayService(
                gateway=gateway,
                kind=TERMINATING_GATEWAY,
                service=name,
                linked=service,
                from_wildcard=wild,
                create_index=entry.create_index,
                modify_index=entry.modify_index,
            )


def _named(state: State, name: str, protocol: str) -> Iterator[str]:
    """Yield the services that a name in a gateway's entry stands for, and "" for other ones.

    "*" stands for all services with this protocol ("": any) that have an instance other than a
    proxy.
    """
    if name != WILDCARD:
        yield name
        return
    for each in sorted(state.catalog.service_names()):
        fits = not protocol or protocol == state.config.protocol(each)
        yield each if fits and _is_plain(state, each) else ""


def _is_plain(state: State, service: str) -> bool:
    """Return whether "*" in the entry of a gateway may stand for a service."""
    rows = state.catalog.instances(service)
    return service != SERVER_SERVICE and any(not row.kind for row in rows)
