"""Validation of entries together: the discovery chains of all services must stay valid.

A change is refused if a valid chain would no longer compile. Chains that are broken already, for
example by a restored snapshot, do not block other changes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Set
from typing import Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.chain import compile_chain, is_http
from raftreg.core.config.chain_graph import ChainError
from raftreg.core.config.common_rules import WILDCARD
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
from raftreg.core.config.entry_table import ConfigTable, Key, reference_fields
from raftreg.core.results import quoted
from raftreg.model import ConfigEntry

_OF_CHAINS: Final = frozenset(
    {SERVICE_DEFAULTS, SERVICE_ROUTER, SERVICE_SPLITTER, SERVICE_RESOLVER}
)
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


def replace_rows(table: ConfigTable, rows: NewRows) -> BrokenChain | None:
    """Put new entries into the table, unless this breaks a discovery chain.

    Deleted entries are only deactivated; the caller removes them. The chains of the written entries
    must be valid afterwards, even if they were broken before.

    Returns:
        None if the entries are in place. Else the reason; the table is then unchanged.
    """
    old = {key: table.get(key) for key in rows}
    affected = _affected_services(table, rows)
    _put_rows(table, rows)
    affected |= _affected_services(table, rows)
    after = _chain_errors(table, affected)
    if not after:
        return None
    _put_rows(table, old)
    before = _chain_errors(table, affected)
    own = {key[1]: None for key, row in rows.items() if row is not None}
    # In a defined order, so that all servers return the same error.
    broken = [name for name in (*own, *sorted(after)) if name in after]
    service = next((name for name in broken if name in own or name not in before), None)
    _put_rows(table, rows)
    if service is None:
        return None
    broken_chain = _explain(table, rows, service, after[service])
    _put_rows(table, old)
    for key, row in old.items():
        if row is None:
            del table[key]
    return broken_chain


def _put_rows(table: ConfigTable, rows: NewRows) -> None:
    """Write entries; deactivate those whose row is None."""
    for key, row in rows.items():
        if row is None:
            table.deactivate(key)
        else:
            table[key] = row


def _explain(table: ConfigTable, rows: NewRows, service: str, error: ChainError) -> BrokenChain:
    """Find the change that broke a chain. Entries that refer to the cause come first."""
    involved = [key for key in rows if service in _affected_services(table, (key,))] or list(rows)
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
        if row.kind == SERVICE_DEFAULTS:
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
            names |= dict.fromkeys(_ingress_protocols(table, name))
        elif kind == SERVICE_INTENTIONS:
            names[name] = None
    return names | dict.fromkeys(table.dependents(chained))


def _chain_errors(table: ConfigTable, names: Iterable[str]) -> dict[str, ChainError]:
    """Return the errors of the chains of these services, by name."""
    found: dict[str, ChainError] = {}
    wanted: dict[str, set[str]] = {}
    for gateway in table.names(INGRESS_GATEWAY):
        for service, protocols in _ingress_protocols(table, gateway).items():
            wanted.setdefault(_lookup_name(table, service), set()).update(protocols)
    for name in names:
        error = _chain_error(table, name, wanted.get(_lookup_name(table, name), frozenset()))
        if error is not None:
            found[name] = error
    return found


def _lookup_name(table: ConfigTable, service: str) -> str:
    """Return the name by which entries of a service are found."""
    return fold(service) if table.folds else service


def _chain_error(table: ConfigTable, name: str, listeners: Set[str]) -> ChainError | None:
    """Return the error of a service's chain, or of its use by gateways and intentions.

    None if there is no error.
    """
    try:
        # Datacenter and trust domain do not affect whether a chain compiles.
        chain = compile_chain(table, name, datacenter="dc", trust_domain="check")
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


def _ingress_protocols(table: ConfigTable, gateway: str) -> dict[str, list[str]]:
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
        yield from _ingress_protocols(table, gateway)
