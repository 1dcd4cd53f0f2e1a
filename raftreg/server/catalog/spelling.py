"""Replace names in writes by the names under which the rows are stored.

Node names match in any letter case, as in reads. But commands in the log name rows exactly, so a
write gets the stored spelling before it is proposed.
"""

from msgspec.structs import replace

from raftreg.core.catalog.table import Catalog
from raftreg.core.commands import (
    CheckOp,
    Deregister,
    KVOp,
    NodeOp,
    Register,
    ServiceOp,
    SessionCreate,
    Txn,
)
from raftreg.http.params import DEFAULT_READ, ReadOptions
from raftreg.model import Check, ServiceInstance
from raftreg.server.reads import Reads

Operation = KVOp | NodeOp | ServiceOp | CheckOp
_Part = Register | Deregister | SessionCreate | Operation


async def as_stored[Command: (Register, Deregister, SessionCreate, Txn)](
    reads: Reads, command: Command, options: ReadOptions = DEFAULT_READ
) -> Command:
    """Return a command with names and ids as they are stored; unknown ones are unchanged.

    An empty id of an instance or check is replaced by its name. When the node, or the row to
    delete, is unknown here, this waits until the state is up to date: a round to the other servers,
    unless `options` are those of a stale read.

    Raises:
        NoLeader: No majority confirmed the state in time.
    """
    if not all(_is_known(reads.catalog(), part) for part in _parts(command)):
        await reads.ready(options)
    return respelled(reads.catalog(), command)


def respelled[Command: (Register, Deregister, SessionCreate, Txn)](
    catalog: Catalog, command: Command
) -> Command:
    """Do the same as `as_stored` by the present rows, without waiting."""
    match command:
        case Txn():
            operations = tuple(_respelled(catalog, part) for part in command.operations)
            return replace(command, operations=operations)
        case _:
            return _respelled(catalog, command)


def _parts(command: Register | Deregister | SessionCreate | Txn) -> tuple[_Part, ...]:
    return command.operations if isinstance(command, Txn) else (command,)


def _is_known(catalog: Catalog, part: _Part) -> bool:
    """Report whether the node, or the row to delete, is in the catalog under exactly this name."""
    match part:
        case Deregister(service_id="", check_id=""):
            return part.node in catalog.nodes
        case Deregister(check_id=""):
            return catalog.service(part.node, part.service_id) is not None
        case Deregister():
            return catalog.check(part.node, part.check_id) is not None
        case KVOp():
            return True
        case _:
            return _node_of(part) in catalog.nodes


def _node_of(part: Register | SessionCreate | NodeOp | ServiceOp | CheckOp) -> str:
    """Return the name of the node that a part of a command writes to."""
    match part:
        case Register() | NodeOp():
            return part.node.name
        case SessionCreate():
            return part.session.node
        case ServiceOp():
            return part.service.node
        case CheckOp():
            return part.check.node


def _respelled[AnyPart: _Part](catalog: Catalog, part: AnyPart) -> AnyPart:
    """Return a part of a command with stored names."""
    match part:
        case Register():
            names = _Names(catalog, part.node.name)
            row = part.node
            return replace(
                part,
                node=row if row.name == names.node else replace(row, name=names.node),
                service=None if part.service is None else names.service(part.service),
                checks=tuple(map(names.check, part.checks)),
            )
        case Deregister():
            names = _Names(catalog, part.node)
            service_id, check_id = names.service_id(part.service_id), names.check_id(part.check_id)
            return replace(part, node=names.node, service_id=service_id, check_id=check_id)
        case SessionCreate():
            node = _Names(catalog, part.session.node).node
            return replace(part, session=replace(part.session, node=node))
        case NodeOp():
            return replace(part, node=replace(part.node, name=_Names(catalog, part.node.name).node))
        case ServiceOp():
            return replace(part, service=_Names(catalog, part.service.node).service(part.service))
        case CheckOp():
            return replace(part, check=_Names(catalog, part.check.node).check(part.check))
        case _:
            return part


class _Names:
    """Finds the stored names of a node and of its services and checks.

    Attributes:
        node: The stored name of the node.
    """

    def __init__(self, catalog: Catalog, node: str) -> None:
        row = catalog.node_named(node)
        self.node = node if row is None else row.name
        self._catalog = catalog

    def service_id(self, service_id: str) -> str:
        return self._catalog.stored_service_id(self.node, service_id)

    def check_id(self, check_id: str) -> str:
        return self._catalog.stored_check_id(self.node, check_id)

    def service(self, row: ServiceInstance) -> ServiceInstance:
        """Return an instance with stored names. An empty id becomes the service's name."""
        stored = self.service_id(row.id or row.name)
        if (row.node, row.id) == (self.node, stored):
            return row
        return replace(row, node=self.node, id=stored)

    def check(self, row: Check) -> Check:
        """Return a check with stored names. An empty id becomes the check's name."""
        check_id, owner = self.check_id(row.check_id or row.name), self.service_id(row.service_id)
        if (row.node, row.check_id, row.service_id) == (self.node, check_id, owner):
            return row
        return replace(row, node=self.node, check_id=check_id, service_id=owner)
