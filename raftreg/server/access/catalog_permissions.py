"""Permissions for writes of the catalog, and for the operations of transactions.

The rules are Consul's. They are applied to the rows that an operation finds: by name or id, in any
letter case, and after the earlier operations of its request.

Errors repeat the names of the request, and have none that only the state knows. The permission for
the new row is checked before that for the row which it replaces. So a refusal tells nothing about
the state to a caller who could not write the row anyway.
"""

from typing import Final

from msgspec.structs import replace

from raftreg.core.access.rights import Level, Resource
from raftreg.core.catalog.reserved_checks import is_reserved_for_other
from raftreg.core.catalog.rows import written_services
from raftreg.core.catalog.table import Catalog
from raftreg.core.commands import (
    CatalogVerb,
    CheckOp,
    Deregister,
    KVOp,
    NodeOp,
    Register,
    ServiceOp,
)
from raftreg.core.results import TxnItem
from raftreg.http.access.permissions import Authorization
from raftreg.model import Check, Node, ServiceInstance
from raftreg.schema.servers import HTTP_META, HTTPS_META
from raftreg.server.access.key_permissions import require_key

READ, WRITE = Level.READ, Level.WRITE
NODE, SERVICE = Resource.NODE, Resource.SERVICE
CatalogOp = NodeOp | ServiceOp | CheckOp
#: The object whose permission a row needs.
Owner = tuple[Resource, str]
_DELETES: Final = frozenset({CatalogVerb.DELETE, CatalogVerb.DELETE_CAS})


class _Rows:
    """Finds the owners of rows, also of those that earlier operations write.

    Deleted rows keep their owners, which can only make a later operation need more.
    """

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._nodes: dict[str, Node] = {}
        self._node_names: dict[str, str] = {}
        self._service_names: dict[tuple[str, str], str] = {}
        self._instance_ids: dict[tuple[str, str], str] = {}

    def node(self, name: str) -> Node | None:
        """Return a node; None if it is missing."""
        return self._catalog.node_named(name) or self._nodes.get(name)

    def node_name(self, node_id: str) -> str | None:
        """Return the name of the node with an id; None if it is missing."""
        found = self._catalog.node_by_id(node_id)
        return self._node_names.get(node_id) if found is None else found.name

    def instance_key(self, node: str, service_id: str) -> tuple[str, str]:
        """Return node and id of an instance as they are stored."""
        node = self._stored(node)
        return node, service_id and self._catalog.stored_service_id(node, service_id)

    def service_name(self, node: str, service_id: str) -> str | None:
        """Return the service of an instance; None if the instance is missing."""
        key = self.instance_key(node, service_id)
        found = self._catalog.service(*key)
        return self._service_names.get(key, None if found is None else found.name)

    def instance_id(self, node: str, check_id: str) -> str | None:
        """Return the instance of a check: "" for a check of the node, None if it is missing."""
        key = self._check_key(node, check_id)
        found = self._catalog.check(*key)
        return self._instance_ids.get(key, None if found is None else found.service_id)

    def check_service(self, node: str, check_id: str) -> str | None:
        """Return the service of a check: "" for a check of the node, None if it is missing."""
        service_id = self.instance_id(node, check_id)
        return service_id and self.service_name(node, service_id)

    def put_node(self, row: Node) -> None:
        """Record a written node."""
        self._nodes[row.name] = row
        if row.id:
            self._node_names[row.id] = row.name

    def put_instance(self, node: str, row: ServiceInstance) -> None:
        """Record a written instance."""
        self._service_names[self.instance_key(node, row.id)] = row.name

    def put_check(self, node: str, check_id: str, service_id: str) -> None:
        """Record a written check."""
        self._instance_ids[self._check_key(node, check_id)] = service_id

    def _check_key(self, node: str, check_id: str) -> tuple[str, str]:
        node = self._stored(node)
        return node, self._catalog.stored_check_id(node, check_id)

    def _stored(self, node: str) -> str:
        found = None if node in self._catalog.nodes else self._catalog.node_named(node)
        return node if found is None else found.name


class CatalogPermissions:
    """Checks the operations of one request, in their order.

    Names are those of the request, before `raftreg.server.catalog.spelling` has replaced them. The
    methods `require_…` raise `PermissionDenied` if a permission is missing.

    Args:
        access: The caller.
        catalog: The present rows.
    """

    def __init__(self, access: Authorization, catalog: Catalog) -> None:
        self._access = access
        self._rows = _Rows(catalog)

    def require_registration(self, command: Register) -> None:
        """Check a registration. Repeating the data of a node needs no permission for the node."""
        node, known = command.node, self._rows.node(command.node.name)
        if command.service is not None:
            self._require_instance(node.name, command.service)
        for check in command.checks:
            self._require_check(node.name, check)
        skips = command.skip_node_update and (command.service is not None or command.checks)
        if known is None or not (skips or _is_same(known, node)):
            self._require_node(node)

    def require_deregistration(self, command: Deregister) -> None:
        """Check a deregistration."""
        if command.service_id:
            self._require_instance_removal(command.node, command.service_id)
        elif command.check_id:
            self.require_check_change(command.node, command.check_id)
        else:
            self._access.require(NODE, command.node, WRITE)

    def require_check_change(self, node: str, check_id: str) -> None:
        """Check the update or removal of a check: `node:write`, or `write` on its service."""
        if not self._access.has(NODE, node, WRITE):
            service = self._rows.check_service(node, check_id)
            self._access.require(*_check_owner(node, service), WRITE, (NODE, node))

    def require_operation(self, operation: KVOp | CatalogOp) -> None:
        """Check an operation of a transaction. A `get` needs nothing: see `finds`."""
        match operation:
            case KVOp():
                require_key(self._access, operation.verb, operation.key)
            case _ if operation.verb is CatalogVerb.GET:
                pass
            case _ if operation.verb in _DELETES:
                self._require_removal(operation)
            case NodeOp(node=row):
                self._require_node(row)
            case ServiceOp(service=instance):
                self._require_instance(instance.node, instance)
            case CheckOp(check=check):
                self._require_check(check.node, check)

    def finds(self, operation: CatalogOp) -> bool:
        """Return whether a `get` finds a row that the caller may see.

        As in Consul, the rows of a service need no permission for their node here.
        """
        resource, name = NODE, None
        match operation:
            case NodeOp(node=row) if row.id:
                name = self._rows.node_name(row.id)
            case NodeOp(node=row):
                name = None if self._rows.node(row.name) is None else row.name
            case ServiceOp(service=instance):
                resource, name = SERVICE, self._rows.service_name(instance.node, instance.id)
            case CheckOp(check=check):
                service = self._rows.check_service(check.node, check.check_id)
                if service is not None:
                    resource, name = _check_owner(check.node, service)
        return name is not None and self._access.shows(resource, name)

    def _require_removal(self, operation: CatalogOp) -> None:
        match operation:
            case NodeOp(node=row):
                self._require_node_named(row)
            case ServiceOp(service=instance):
                self._require_instance_removal(instance.node, instance.id)
            case CheckOp(check=check):
                self.require_check_change(check.node, check.check_id)

    def _require_node_named(self, row: Node) -> None:
        """Check the permission for a node, which a transaction may name by its id only."""
        name = row.name or self._rows.node_name(row.id) or row.id
        self._access.require(NODE, name, WRITE, (NODE, row.name or row.id))

    def _require_node(self, row: Node) -> None:
        """Check the write of a node. A new name for a known id deletes the node's former name."""
        self._require_node_named(row)
        former = self._rows.node_name(row.id) if row.name and row.id else None
        if former is not None and former != row.name:
            self._access.require(NODE, former, WRITE, (NODE, row.id))
        self._rows.put_node(row)

    def _require_instance(self, node: str, row: ServiceInstance) -> None:
        """Check the write of an instance, which may replace one of another service."""
        for name in written_services(row):
            self._access.require(SERVICE, name, WRITE)
        self._access.require_placement(node)
        if HTTP_META in row.meta or HTTPS_META in row.meta:  # agents send their tokens there
            self._access.require(NODE, node, WRITE)
        former = self._rows.service_name(node, row.id)
        if former is not None and former != row.name:
            self._access.require(SERVICE, former, WRITE, (SERVICE, row.id))
        self._rows.put_instance(node, row)

    def _require_instance_removal(self, node: str, service_id: str) -> None:
        """Check the removal of an instance: `service:write`, or `node:write` on its node."""
        if not self._access.has(NODE, node, WRITE):
            self._require_service_of(node, service_id)

    def _require_service_of(self, node: str, service_id: str) -> None:
        """Check `service:write` for an instance. The id of a missing one counts as its name."""
        name = self._rows.service_name(node, service_id) or service_id
        self._access.require(SERVICE, name, WRITE, (SERVICE, service_id))

    def _require_check(self, node: str, row: Check) -> None:
        """Check the write of a check: the permission for its instance, or else for its node.

        `node:write` also suffices to update a check, so that an agent can do it after the token of
        the service was deleted.
        """
        self._access.require_placement(node)
        _, service_id = self._rows.instance_key(node, row.service_id)
        former = self._rows.instance_id(node, row.check_id)
        if not service_id or is_reserved_for_other(row.check_id, service_id):
            self._access.require(NODE, node, WRITE)
        if service_id and not (former == service_id and self._access.has(NODE, node, WRITE)):
            self._require_service_of(node, row.service_id)
        if former is not None and former != service_id:
            self.require_check_change(node, row.check_id)
        self._rows.put_check(node, row.check_id, service_id)


def named_by(operation: CatalogOp) -> Owner:
    """Return the object that a `get` names by itself. Its readers learn that a row is missing."""
    match operation:
        case NodeOp(node=row):
            return NODE, row.name or row.id
        case ServiceOp(service=instance):
            return SERVICE, instance.name
        case CheckOp(check=check):
            return NODE, check.node


def shows_item(access: Authorization, item: TxnItem) -> bool:
    """Return whether the caller sees a row in the result of a transaction."""
    if item.kv is not None:
        return access.shows(Resource.KEY, item.kv.key)
    if item.node is not None:
        return access.shows(NODE, item.node.name)
    if item.service is not None:
        return access.shows(SERVICE, item.service.name)
    check = item.check
    return check is None or access.shows(*_check_owner(check.node, check.service_name))


def _check_owner(node: str, service: str | None) -> Owner:
    """Return the owner of a check: its service if it has one, or else its node."""
    return (SERVICE, service) if service else (NODE, node)


def _is_same(known: Node, row: Node) -> bool:
    """Return whether a node would not change; a missing id keeps the known one."""
    return known == replace(
        row,
        name=known.name,
        id=row.id or known.id,
        create_index=known.create_index,
        modify_index=known.modify_index,
    )
