"""Request bodies of /v1/catalog, and the parts that transactions use too. Pure."""

from itertools import islice
from typing import Annotated, Required, TypedDict

import msgspec

from raftreg.core.commands import Deregister, Register
from raftreg.errors import InvalidRequest
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.schema.bodies import also_accepts, convert
from raftreg.schema.catalog.checks import (
    CatalogDefinitionBody,
    catalog_definition,
    check_service_id,
    times_of,
    type_of,
)
from raftreg.schema.catalog.json import StatusName
from raftreg.schema.catalog.proxies import check_mesh_parts
from raftreg.schema.catalog.service_definition import InstanceBody, instance_of
from raftreg.schema.catalog.zones import LocalityBody, locality_zone, with_zone
from raftreg.schema.fields import (
    Duration,
    Host,
    MetaMap,
    Name,
    Text,
    Unlisted,
    counted,
    meta_of,
    name_of,
    node_id_of,
    prepared,
    refuse_long_list,
    status_of,
)
from raftreg.schema.near_names import near_name


@also_accepts("ContentHash Datacenter")
class CatalogServiceBody(InstanceBody, total=False):
    """An instance in a catalog registration."""

    Service: Required[Name]


class CheckRowBody(TypedDict, total=False):
    """A check in the catalog without its name, which only a registration requires."""

    Node: Name
    CheckID: Name
    Status: StatusName
    Notes: Text
    Output: Text
    ServiceID: Name
    Definition: CatalogDefinitionBody
    # Fields of responses
    ID: Unlisted[str]
    ServiceName: Unlisted[str]
    ServiceTags: Unlisted[list[str]]
    Type: Unlisted[str]
    Interval: Unlisted[Duration]
    Timeout: Unlisted[Duration]


@also_accepts("ExposedPort")
class CatalogCheckBody(CheckRowBody, total=False):
    """A check in a catalog registration; critical by default."""

    Name: Required[Name]


class NodeRowBody(TypedDict, total=False):
    """The fields that a node has both in a registration and in a transaction."""

    ID: str
    Datacenter: str
    TaggedAddresses: dict[str, str]
    Locality: LocalityBody


class CatalogRegistrationBody(NodeRowBody, total=False):
    """Registration of a node, with an instance and checks if given."""

    Node: Required[Name]
    Address: Required[Host]
    NodeMeta: MetaMap
    Service: CatalogServiceBody
    Check: CatalogCheckBody
    Checks: Annotated[list[CatalogCheckBody], counted("checks")]
    SkipNodeUpdate: bool


def _first(items: object) -> object:
    return items[:1] if isinstance(items, list) else items


class _ServiceName(TypedDict):
    Service: str


class _CheckOwner(TypedDict):
    ServiceID: str


class RegistrationNames(TypedDict, total=False):
    """The names in a registration by which permissions are checked before the rest is read."""

    Datacenter: str
    Node: str
    Service: _ServiceName
    Check: _CheckOwner
    Checks: Annotated[list[_CheckOwner], prepared(_first)]


@also_accepts("Address")
class CatalogDeregistrationBody(TypedDict, total=False):
    """Deregistration of an instance or a check; without either, of the whole node."""

    Node: Required[Name]
    Datacenter: str
    ServiceID: str
    CheckID: str


def catalog_registration(obj: object, *, datacenter: str) -> Register:
    """Read the body of PUT /v1/catalog/register.

    Args:
        obj: The decoded JSON object.
        datacenter: Own datacenter. The caller has checked that of the body.

    Raises:
        InvalidRequest: The body is invalid.
        TooLarge: It has too many checks.
    """
    body = convert(CatalogRegistrationBody, obj)
    skip_node_update = body.get("SkipNodeUpdate", False)
    node = node_row(body, body["Node"], body["Address"], body.get("NodeMeta", {}), datacenter)
    if not node.address and not skip_node_update:
        raise InvalidRequest("Must provide address if SkipNodeUpdate is not set")
    given = body.get("Service")
    service = None if given is None else service_row(given, given["Service"], node.name)
    checks = body.get("Checks", []) + ([body["Check"]] if "Check" in body else [])
    refuse_long_list("checks", len(checks))
    return Register(
        node=node,
        service=service,
        checks=tuple(_registered_check(item, node.name, service) for item in checks),
        skip_node_update=skip_node_update,
    )


def node_row(
    body: NodeRowBody, name: str, address: str, meta: dict[str, str], datacenter: str
) -> Node:
    """Read a node of the own `datacenter`.

    Raises:
        InvalidRequest: The name is missing, or a field is invalid.
    """
    if not name:
        raise InvalidRequest("Must provide node")
    return Node(
        name=name_of(name, "node name"),
        id=node_id_of(body.get("ID", "")),
        address=name_of(address, "address"),
        datacenter=datacenter,
        tagged_addresses=body.get("TaggedAddresses", {}),
        meta=with_zone(meta_of(meta, "Node"), locality_zone(body.get("Locality"))),
    )


def service_row(body: InstanceBody, name: str, node: str) -> ServiceInstance:
    """Read an instance of a catalog registration or a transaction.

    Raises:
        InvalidRequest: A field is missing or invalid.
    """
    if not name:
        raise InvalidRequest("Must provide service name with ID")
    row = instance_of(body, name, body.get("ID") or name, node, by_catalog=True)
    check_mesh_parts(row)
    return row


def _registered_check(body: CatalogCheckBody, node: str, service: ServiceInstance | None) -> Check:
    """Read a check of a catalog registration, for its node or for the registered instance."""
    check = check_row(body, body["Name"], node)
    check_service_id(check.service_name, check.service_id)
    if service is not None and check.service_id == service.id:
        return msgspec.structs.replace(check, service_name=service.name)
    return check


def check_row(body: CheckRowBody, name: str, node: str) -> Check:
    """Read a check of a catalog registration or a transaction. It is critical by default.

    Raises:
        InvalidRequest: A field is missing or invalid.
    """
    check_id, definition = body.get("CheckID") or body.get("ID", ""), body.get("Definition")
    if not name and not check_id:
        raise InvalidRequest("Must provide a name or a CheckID with a check")
    return Check(
        node=body.get("Node", "") or node,
        check_id=name_of(check_id or name, "check ID"),
        name=name_of(name or check_id, "check name"),
        status=status_of(body.get("Status", "")) or Status.CRITICAL,
        notes=body.get("Notes", ""),
        output=body.get("Output", ""),
        service_id=body.get("ServiceID", ""),
        service_name=body.get("ServiceName", ""),
        service_tags=tuple(body.get("ServiceTags", ())),
        type=body.get("Type", "") or (type_of(definition) if definition else ""),
        # Responses have `Interval` and `Timeout` outside the `Definition`.
        definition=times_of(body) | (catalog_definition(definition) if definition else {}),
    )


#: Names by which a client may mean less than the whole node.
_PARTS_OF_NODE = ("ServiceID", "CheckID", "ID", "Service", "ServiceName", "Check", "Name")
#: Fields of a body that are compared with these names.
_COMPARED_MAX = 32


def catalog_deregistration(obj: object) -> Deregister:
    """Read the body of PUT /v1/catalog/deregister.

    Raises:
        InvalidRequest: The node is missing, or it is unclear whether the whole node is meant.
    """
    body = convert(CatalogDeregistrationBody, obj)
    node, service_id, check_id = body["Node"], body.get("ServiceID", ""), body.get("CheckID", "")
    if not node:
        raise InvalidRequest("Must provide node")
    # Consul's Go client means the node by sending both fields empty.
    sent = () if service_id or check_id else _parts_named(obj)
    if sent and not {"ServiceID", "CheckID"}.issubset(sent):
        raise InvalidRequest(f"{sent[0]} is empty: leave it out to remove the whole node")
    return Deregister(node=node, service_id=service_id, check_id=check_id)


def _parts_named(obj: object) -> list[str]:
    """Return the `_PARTS_OF_NODE` among the first fields of a body, even misspelt or with null."""
    names = islice(obj, _COMPARED_MAX) if isinstance(obj, dict) else ()
    return [part for name in names if (part := near_name(name, _PARTS_OF_NODE))]
