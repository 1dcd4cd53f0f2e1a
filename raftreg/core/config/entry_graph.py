"""Validation of entries together: the discovery chains of all services must stay valid.

A change is refused if a valid chain would no longer compile. Chains that are broken already, for
example by a restored snapshot, do not block other changes.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from typing import Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.chain import compile_chain
from raftreg.core.config.chain_graph import ChainError
from raftreg.core.config.common_rules import WILDCARD, is_http
from raftreg.core.config.entries import (
    INGRESS_GATEWAY,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_INTENTIONS,
    SERVICE_RESOLVER,
    SERVICE_ROUTER,
    SERVICE_SPLITTER,
)
from raftreg.core.config.entries.gateways import IngressGateway
from raftreg.core.config.entry_table import (
    CHAIN_KINDS,
    ConfigTable,
    Key,
    reference_fields,
    referenced_services,
)
from raftreg.core.results import quoted
from raftreg.model import ConfigEntry
from raftreg.runtime.steps import Steps

#: Kinds that chains are made of, with the fields besides references that can break a chain.
_OF_CHAINS: Final = {
    SERVICE_DEFAULTS: ("Protocol", "ExternalSNI"),
    SERVICE_ROUTER: (),
    SERVICE_SPLITTER: (),
    SERVICE_RESOLVER: ("DefaultSubset", "Subsets", "Redirect", "Failover"),
}
#: Field to name in errors if no single reference causes them.
_FIELDS: Final = {
    SERVICE_DEFAULTS: "Protocol",
    PROXY_DEFAULTS: "Config.protocol",
    SERVICE_ROUTER: "Routes",
    SERVICE_SPLITTER: "Splits",
    SERVICE_RESOLVER: "Redirect",
    INGRESS_GATEWAY: "Listeners",
    SERVICE_INTENTIONS: "Sources",
}

#: New entries by key; None deletes an entry.
NewRows = Mapping[Key, ConfigEntry | None]


class BrokenChain(msgspec.Struct, frozen=True):
    """The reason why a change of entries was refused.

    Attributes:
        key: The entry that causes it.
        text: Error text with the entry, the field and the problem.
    """

    key: Key
    text: str


class TooManySteps(Exception):
    """The chains that a change concerns take more steps to compile than allowed."""


class _Budget:
    """The steps that the chains of one change may still take; see `compile_chain`."""

    def __init__(self, steps: float) -> None:
        self._left = steps

    def spend(self, steps: int) -> None:
        self._left -= steps
        if self._left < 0:
            raise TooManySteps


def replace_rows(
    table: ConfigTable, rows: NewRows, steps_max: float = math.inf
) -> Steps[BrokenChain | None]:
    """Put new entries into the table, unless this breaks a discovery chain; a chain in each step.

    Deleted entries are only deactivated; the caller removes them. The chains of the written entries
    must be valid afterwards, even if they were broken before.

    Returns:
        None if the entries are in place. Else the reason; the table is then unchanged.

    Raises:
        TooManySteps: The chains take more than `steps_max`. The table is unchanged.
    """
    old = {key: table.get(key) for key in rows}
    try:
        broken_chain = yield from _first_broken(table, old, rows, _Budget(steps_max))
    except TooManySteps:
        _revert(table, old)
        raise
    if broken_chain is not None:
        _revert(table, old)
    return broken_chain


def _first_broken(
    table: ConfigTable, old: NewRows, rows: NewRows, budget: _Budget
) -> Steps[BrokenChain | None]:
    """Write entries, and return the first chain that this breaks; None if there is none."""
    own = {key[1]: None for key, row in rows.items() if row is not None}
    reshaped = [key for key, row in rows.items() if _is_reshaped(table, key, row)]
    concerned = _affected_services(table, rows)
    suspects = concerned if len(reshaped) == len(rows) else _affected_services(table, reshaped)
    protocol = table.default_protocol()
    _put_rows(table, rows)
    yield
    concerned |= _affected_services(table, rows)
    if suspects is not concerned:
        suspects |= _affected_services(table, reshaped)
    at_risk = {_lookup_name(table, name) for name in suspects}
    if table.default_protocol() != protocol:
        listeners = table.derived(INGRESS_GATEWAY, _listeners)
        at_risk |= _bound_to_default(table, protocol, concerned, listeners)
    first = [name for name in own if name in concerned]
    for name, error in (yield from _chain_errors(table, first, budget, 1)).items():
        return _explain(table, rows, name, error)
    # In a defined order, so that all servers return the same error.
    others = sorted(
        name for name in concerned if name not in own and _lookup_name(table, name) in at_risk
    )
    left, count = iter(others), 1
    # A chain that is broken now was most probably valid before, so a few errors are enough.
    while after := (yield from _chain_errors(table, left, budget, count)):
        _put_rows(table, old)
        before = yield from _chain_errors(table, after, budget, count)
        _put_rows(table, rows)
        for name, error in after.items():
            if name not in before:
                return _explain(table, rows, name, error)
        count *= 8
    return None


def _revert(table: ConfigTable, old: NewRows) -> None:
    """Put the former entries back, and remove those that did not exist."""
    _put_rows(table, old)
    for key, row in old.items():
        if row is None:
            del table[key]


def _put_rows(table: ConfigTable, rows: NewRows) -> None:
    """Write entries; deactivate those whose row is None."""
    for key, row in rows.items():
        if row is None:
            table.deactivate(key)
        else:
            table[key] = row


def _explain(table: ConfigTable, rows: NewRows, service: str, error: ChainError) -> BrokenChain:
    """Find the change that broke a chain. Entries that refer to the cause come first."""
    leads_to = table.dependencies(service, (name for kind, name in rows if kind in _OF_CHAINS))
    involved = [
        (kind, name)
        for kind, name in rows
        if (
            name in leads_to
            if kind in _OF_CHAINS
            else service in _affected_services(table, [(kind, name)])
        )
    ] or list(rows)
    fields = {key: _field(row, error) for key in involved if (row := rows[key]) is not None}
    key = next((key for key, field in fields.items() if field), involved[0])
    kind, name = key
    text = str(error)
    if service != name and quoted(service) not in text:
        text += f" (in the chain of service {quoted(service)})"
    if rows[key] is None:
        return BrokenChain(key, f"{kind} {quoted(name)} can't be deleted: {text}")
    return BrokenChain(
        key, f"{kind} {quoted(name)}: {fields[key] or _FIELDS.get(kind, 'Kind')}: {text}"
    )


def _field(row: ConfigEntry, error: ChainError) -> str:
    """Return the path of the field that refers to the cause of an error; "" if there is none."""
    if row.name in error.services:
        if row.kind == SERVICE_DEFAULTS and not error.subset:
            return "ExternalSNI" if error.field else "Protocol"
        if row.kind == SERVICE_RESOLVER and (error.field or error.subset):
            return error.field or "Subsets"
    for path, reference in reference_fields(row):
        service, subset = reference.get("Service") or row.name, reference.get("ServiceSubset", "")
        leads_there = service in error.services and subset == error.subset
        if leads_there and (subset or service != row.name):
            return f"{path}.{'ServiceSubset' if subset else 'Service'}"
    return ""


def _affected_services(table: ConfigTable, keys: Iterable[Key]) -> dict[str, None]:
    """Return the names of the services whose chains depend on these entries."""
    names: dict[str, None] = {}
    chained: dict[str, None] = {}
    for kind, name in keys:
        if kind in _OF_CHAINS:
            chained[name] = None
        elif kind == PROXY_DEFAULTS:
            names |= dict.fromkeys(table.chained())
            names |= dict.fromkeys(table.names(SERVICE_INTENTIONS))
            names |= dict.fromkeys(_ingress_services(table))
        elif kind == INGRESS_GATEWAY:
            names |= dict.fromkeys(ingress_protocols(table, name))
        elif kind == SERVICE_INTENTIONS:
            names[name] = None
    return names | dict.fromkeys(table.dependents(chained))


def _is_reshaped(table: ConfigTable, key: Key, row: ConfigEntry | None) -> bool:
    """Return False if a write can't break another chain, but for a new default protocol."""
    if key[0] == PROXY_DEFAULTS:
        return False
    if key[0] not in _OF_CHAINS or row is None or table.body(*key) is None:
        return True
    return _shape(row) != _shape(table[key])


def _shape(entry: ConfigEntry) -> object:
    """Return the parts of an entry that decide whether a chain compiles."""
    references = [
        (each.get("Service"), each.get("ServiceSubset")) for _, each in reference_fields(entry)
    ]
    return references, [entry.body.get(field) for field in _OF_CHAINS[entry.kind]]


def _bound_to_default(
    table: ConfigTable, before: str, names: Collection[str], listeners: Collection[str]
) -> set[str]:
    """Return the services whose chains a new default protocol may break, by `_lookup_name`.

    Such a chain has a service without a protocol of its own. It also needs the former protocol: for
    a service that has it as its own, for a listener, or because it needs HTTP.

    Args:
        table: Has the new proxy-defaults.
        before: The former default protocol.
        names: All services with a chain, intentions or a listener.
        listeners: See `_listeners`.
    """
    entries = (table[k, name] for k in CHAIN_KINDS for name in names if table.body(k, name))
    members = {*names, *(name for entry in entries for name in referenced_services(entry))}
    protocols = {name: table.own_protocol(name) for name in members}

    def leading_to(protocol: str) -> set[str]:
        found = table.dependents(name for name in members if protocols[name] == protocol)
        return {_lookup_name(table, name) for name in found}

    bound = leading_to(before).union(listeners)
    if is_http(before) and not is_http(table.default_protocol()):
        bound.update(_lookup_name(table, name) for name in names if _needs_http(table, name))
    return bound and bound & leading_to("")


def _needs_http(table: ConfigTable, service: str) -> bool:
    """Return True if a service has a router, a splitter, or intentions on requests."""
    routed = table.router(service) is not None or table.splitter(service) is not None
    return routed or intentions.needs_http(table, service)


def _listeners(table: ConfigTable, kind: str) -> dict[str, set[str]]:
    """Return the protocols of the listeners of ingress gateways, by `_lookup_name` of a service."""
    found: dict[str, set[str]] = {}
    for gateway in table.names(kind):
        for service, protocols in ingress_protocols(table, gateway).items():
            found.setdefault(_lookup_name(table, service), set()).update(protocols)
    return found


def _chain_errors(
    table: ConfigTable, names: Iterable[str], budget: _Budget, count: int
) -> Steps[dict[str, ChainError]]:
    """Compile the chains of services until `count` have an error; return these by service."""
    listeners: Mapping[str, Set[str]] = table.derived(INGRESS_GATEWAY, _listeners)
    errors = {}
    for name in names:
        wanted = listeners.get(_lookup_name(table, name), frozenset())
        if (error := _chain_error(table, name, wanted, budget)) is not None:
            errors[name] = error
            if len(errors) == count:
                break
        yield
    return errors


def _lookup_name(table: ConfigTable, service: str) -> str:
    """Return the name by which entries of a service are found."""
    return fold(service) if table.folds else service


def _chain_error(
    table: ConfigTable, name: str, listeners: Set[str], budget: _Budget
) -> ChainError | None:
    """Return the error of a service's chain, or of its use by gateways and intentions.

    None if there is no error.
    """
    try:
        # Datacenter and trust domain do not affect whether a chain compiles.
        chain = compile_chain(
            table, name, datacenter="dc", trust_domain="check", spend=budget.spend
        )
    except ChainError as error:
        return error
    protocol = chain["Protocol"]
    for listener in sorted(listeners):
        if listener != protocol:
            return ChainError(
                f"service {quoted(name)} has protocol {quoted(protocol)}, which is incompatible "
                f"with listener protocol {quoted(listener)}",
                name,
            )
    if not is_http(table.protocol(name)) and intentions.needs_http(table, name):
        return ChainError(
            f"service {quoted(name)} has protocol {quoted(protocol)}, which is incompatible with "
            "L7 intentions permissions",
            name,
        )
    return None


def ingress_protocols(table: ConfigTable, gateway: str) -> dict[str, list[str]]:
    """Return the listener protocols of an ingress gateway, by the service that they expose."""
    body: IngressGateway | None = table.body(INGRESS_GATEWAY, gateway)
    found: dict[str, list[str]] = {}
    for listener in body.get("Listeners", ()) if body else ():
        for service in listener.get("Services", ()):
            name = service.get("Name", "")
            if name and name != WILDCARD:
                found.setdefault(name, []).append(listener.get("Protocol") or "tcp")
    return found


def _ingress_services(table: ConfigTable) -> Iterator[str]:
    """Iterate over the services that ingress gateways expose."""
    for gateway in table.names(INGRESS_GATEWAY):
        yield from ingress_protocols(table, gateway)
