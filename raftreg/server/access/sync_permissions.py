"""Permissions for the rows that an agent registers. Pure.

The agent's own token needs `node:write`. That is enough to remove rows, to write checks of the
host, to update existing checks of services, and to start maintenance. A new or changed service and
another new check of a service need `service:write`, by the token of their registration or by the
agent's own.
"""

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from raftreg.core.catalog.registration import removed_checks
from raftreg.core.catalog.rows import written_services
from raftreg.core.catalog.table import Catalog
from raftreg.core.commands import NodeSync
from raftreg.core.limits.sizes import without_tags
from raftreg.model import SERVICE_MAINTENANCE_PREFIX, ServiceInstance
from raftreg.schema.catalog.node_sync import RefusedRow, check_key, service_key

#: Returns why a row may not be written, or "". Its arguments are the row's key and service name.
FindDenial = Callable[[str, str], str]


class Permitted(NamedTuple):
    """The allowed part of a sync.

    Attributes:
        command: The sync without refused rows. Rows that the registry has instead of them stay.
        refused: The refused rows.
    """

    command: NodeSync
    refused: tuple[RefusedRow, ...]


def permitted(command: NodeSync, catalog: Catalog, denial: FindDenial) -> Permitted:
    """Separate the rows that may be written from those that may not.

    An instance and all its checks stay as they are if one of their rows is refused.
    """
    services = _Services(command, catalog, denial)
    checks = _Checks(command, catalog, denial, services)
    refused = (*services.refused, *checks.refused)
    if not refused:
        return Permitted(command, ())
    return _whole_instances(command, catalog, refused)


def without_hidden_checks(
    command: NodeSync, catalog: Catalog, shows: Callable[[str], bool]
) -> NodeSync:
    """Remove the checks of hidden instances whose ids a sync gives to other services.

    The new instances would inherit these checks, and show them. Those that the sync writes stay.
    """
    node, hidden = command.node.name, list[str]()
    for service_id, name in {row.id or row.name: row.name for row in command.services}.items():
        held = catalog.service(node, service_id)
        if held is not None and held.name != name and not shows(held.name):
            hidden += (check.check_id for check in catalog.checks_of_instance(node, held.id))
    return msgspec.structs.replace(command, remove_checks=(*command.remove_checks, *hidden))


def _whole_instances(
    command: NodeSync, catalog: Catalog, refused: tuple[RefusedRow, ...]
) -> Permitted:
    """Extend refusals to all that a sync writes or removes of the same instances."""
    node, replace = command.node.name, msgspec.structs.replace
    owners = {service_key(row.id): row.id for row in command.services}
    owners |= {check_key(row.check_id): row.service_id for row in command.checks}
    causes = {owners[row.key]: replace(row, service=None, check=None) for row in reversed(refused)}
    gone = sorted(removed_checks(catalog, command, command.checks))
    removed = [row for key in gone if (row := catalog.check(node, key))]
    rows = [
        replace(causes[row.id], key=service_key(row.id), service=catalog.service(node, row.id))
        for row in command.services
        if row.id in causes
    ]
    for row in (*command.checks, *removed):
        if cause := causes.get(row.service_id):
            held = catalog.check(node, row.check_id)
            key = check_key(row.check_id)
            rows.append(replace(cause, key=key, check=without_tags(held) if held else None))
    services = [row for row in command.services if row.id not in causes]
    checks = [row for row in command.checks if row.service_id not in causes]
    if command.full:  # a full sync deletes what it does not name
        services += (row.service for row in rows if row.service)
        checks += (row.check for row in rows if row.check)
    stay = {row.check_id for row in removed if row.service_id in causes}
    remove = tuple(key for key in command.remove_checks if key not in stay)
    allowed = replace(command, services=tuple(services), checks=tuple(checks), remove_checks=remove)
    return Permitted(allowed, tuple(rows))


class _Services:
    """The services of a sync.

    Attributes:
        refused: The result.
        names: Services of the instances in the sync by id, as they will be in the registry.
        missing: Ids of refused services that the registry does not have.
    """

    def __init__(self, command: NodeSync, catalog: Catalog, denial: FindDenial) -> None:
        self.refused: list[RefusedRow] = []
        self.names = {row.id: row.name for row in command.services}
        self.missing: set[str] = set()
        for row in command.services:
            key, held = service_key(row.id), catalog.service(command.node.name, row.id)
            names = () if _same_service(row, held) else written_services(row)
            denied = [(why, _rule(name)) for name in names if (why := denial(key, name))]
            if not denied:
                continue
            why, rule = denied[0]
            self.refused.append(RefusedRow(key=key, reason=why, rule=rule, service=held))
            if held is None:
                self.missing.add(row.id)
                continue
            self.names[row.id] = held.name


class _Checks:
    """The checks of a sync.

    Attributes:
        refused: The result.
    """

    def __init__(
        self, command: NodeSync, catalog: Catalog, denial: FindDenial, services: _Services
    ) -> None:
        self.refused: list[RefusedRow] = []
        for row in command.checks:
            held = catalog.check(command.node.name, row.check_id)
            if not row.service_id or (held is not None and held.service_id == row.service_id):
                continue
            service = catalog.service(command.node.name, row.service_id)
            name = services.names.get(row.service_id, "" if service is None else service.name)
            key = check_key(row.check_id)
            is_maintenance = row.check_id == SERVICE_MAINTENANCE_PREFIX + row.service_id
            why = "" if is_maintenance else denial(key, name)
            if row.service_id in services.missing:
                why = why or f"its service {row.service_id!r} was refused"
            if not why:
                continue
            held = None if held is None else without_tags(held)
            self.refused.append(RefusedRow(key=key, reason=why, rule=_rule(name), check=held))


def _same_service(row: ServiceInstance, held: ServiceInstance | None) -> bool:
    """Return whether the registry has a row with this content."""
    return held is not None and held == msgspec.structs.replace(
        row, create_index=held.create_index, modify_index=held.modify_index
    )


def _rule(name: str) -> str:
    quoted = msgspec.json.encode(name).decode()
    return f'service {quoted} {{ policy = "write" }}'
