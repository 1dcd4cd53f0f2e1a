"""Request bodies of /v1/catalog, and the parts that transactions use too. Pure."""

from typing import Annotated, Any, Required, TypedDict

import msgspec

from raftreg.core.commands import Deregister, Register
from raftreg.durations import format_duration
from raftreg.errors import InvalidRequest
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.schema.bodies import also_accepts, fields_of, refuse_unknown
from raftreg.schema.catalog.checks import (
    DefinitionBody,
    catalog_definition,
    check_service_id,
    type_of,
)
from raftreg.schema.catalog.json import StatusName
from raftreg.schema.catalog.proxies import check_mesh_parts
from raftreg.schema.catalog.service_definition import InstanceBody, instance_of
from raftreg.schema.catalog.zones import locality_zone, with_zone
from raftreg.schema.fields import (
    Fields,
    Host,
    MetaMap,
    Name,
    Text,
    meta_of,
    name_of,
    node_id_of,
    refuse_long_list,
    status_of,
)


@also_accepts("Ports Locality ContentHash Datacenter")
class CatalogServiceBody(InstanceBody, total=False):
    """An instance in a catalog registration."""

    Service: Required[Name]


@also_accepts("ID ServiceName ServiceTags Type Interval Timeout ExposedPort")
class CatalogCheckBody(TypedDict, total=False):
    """A check in a catalog registration; critical by default."""

    Node: Name
    CheckID: Name
    Name: Required[Name]
    Status: StatusName
    Notes: Text
    Output: Text
    ServiceID: Name
    Definition: Annotated[dict[str, Any], fields_of(DefinitionBody)]


@also_accepts("Locality")
class CatalogRegistrationBody(TypedDict, total=False):
    """Registration of a node, with an instance and checks if given."""

    ID: str
    Node: Required[Name]
    Address: Required[Host]
    Datacenter: str
    TaggedAddresses: dict[str, str]
    NodeMeta: MetaMap
    Service: CatalogServiceBody
    Check: CatalogCheckBody
    Checks: list[CatalogCheckBody]
    SkipNodeUpdate: bool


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
    fields = Fields(obj)
    refuse_long_list("checks", len(fields.items("Checks")))
    refuse_unknown(CatalogRegistrationBody, obj)
    skip_node_update = fields.boolean("SkipNodeUpdate")
    node = node_row(fields, datacenter=datacenter)
    if not node.address and not skip_node_update:
        raise InvalidRequest("Must provide address if SkipNodeUpdate is not set")
    service_fields = fields.fields("Service")
    service = None if service_fields is None else service_row(service_fields, node.name)
    checks = [item for item in fields.items("Checks") if item is not None]
    if "Check" in fields:
        checks.append(fields.get("Check"))
    refuse_long_list("checks", len(checks))
    return Register(
        node=node,
        service=service,
        checks=tuple(_registered_check(item, node.name, service) for item in checks),
        skip_node_update=skip_node_update,
    )


def node_row(fields: Fields, *, datacenter: str, meta_field: str = "NodeMeta") -> Node:
    """Read a node whose name is in the field `Node`.

    Args:
        fields: The JSON object.
        datacenter: Own datacenter.
        meta_field: Name of the field for metadata.

    Raises:
        InvalidRequest: The name is missing, or a field is invalid.
    """
    name = fields.text("Node")
    if not name:
        raise InvalidRequest("Must provide node")
    return Node(
        name=name_of(name, "node name"),
        id=node_id_of(fields.text("ID")),
        address=name_of(fields.text("Address"), "address"),
        datacenter=datacenter,
        tagged_addresses=fields.text_map("TaggedAddresses"),
        meta=with_zone(meta_of(fields.text_map(meta_field), "Node"), locality_zone(fields)),
    )


def service_row(fields: Fields, node: str) -> ServiceInstance:
    """Read an instance of a catalog registration or a transaction.

    Raises:
        InvalidRequest: A field is missing or invalid.
    """
    name, service_id = fields.text("Service"), fields.text("ID")
    if not name:
        raise InvalidRequest("Must provide service name with ID")
    row = instance_of(fields, name, service_id or name, node, by_catalog=True)
    check_mesh_parts(row)
    return row


def _registered_check(item: object, node: str, service: ServiceInstance | None) -> Check:
    """Read a check of a catalog registration, for its node or for the registered instance."""
    check = check_row(Fields(item, "Check"), node)
    check_service_id(check.service_name, check.service_id)
    if service is not None and check.service_id == service.id:
        return msgspec.structs.replace(check, service_name=service.name)
    return check


def check_row(fields: Fields, node: str) -> Check:
    """Read a check of a catalog registration or a transaction. It is critical by default.

    Raises:
        InvalidRequest: A field is missing or invalid.
    """
    name, check_id = fields.text("Name"), fields.text("CheckID", "ID")
    definition = fields.fields("Definition")
    if not name and not check_id:
        raise InvalidRequest("Must provide a name or a CheckID with a check")
    return Check(
        node=fields.text("Node") or node,
        check_id=name_of(check_id or name, "check ID"),
        name=name_of(name or check_id, "check name"),
        status=status_of(fields.text("Status")) or Status.CRITICAL,
        notes=fields.text("Notes"),
        output=fields.text("Output"),
        service_id=fields.text("ServiceID"),
        service_name=fields.text("ServiceName"),
        service_tags=fields.texts("ServiceTags"),
        type=fields.text("Type") or (type_of(definition) if definition else ""),
        definition=_times(fields) | (catalog_definition(definition) if definition else {}),
    )


def _times(fields: Fields) -> dict[str, str]:
    """Read `Interval` and `Timeout` outside the `Definition`. Responses have them there."""
    found = {}
    for name in ("Interval", "Timeout"):
        if seconds := fields.duration_s(name):
            found[name] = format_duration(seconds)
    return found


#: Names by which a client may mean less than the whole node.
_PARTS_OF_NODE = ("ServiceID", "CheckID", "ID", "Service", "ServiceName", "Check", "Name")


def catalog_deregistration(obj: object) -> Deregister:
    """Read the body of PUT /v1/catalog/deregister.

    Raises:
        InvalidRequest: The node is missing, or it is unclear whether the whole node is meant.
    """
    fields = Fields(obj)
    node, service_id, check_id = map(fields.text, ("Node", "ServiceID", "CheckID"))
    if not node:
        raise InvalidRequest("Must provide node")
    # Consul's Go client means the node by sending both fields empty.
    sent = () if service_id or check_id else fields.sent_like(_PARTS_OF_NODE)
    if sent and not {"ServiceID", "CheckID"}.issubset(sent):
        raise InvalidRequest(f"{sent[0]} is empty: leave it out to remove the whole node")
    return Deregister(node=node, service_id=service_id, check_id=check_id)
