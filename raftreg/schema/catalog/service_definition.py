"""Definitions of services, from requests to agents and from files. Pure.

Keys may be in any letter case and in snake_case. Errors have Consul's texts where it has the same
ones.
"""

from collections.abc import Container
from typing import Annotated, Any, Required, TypedDict

import msgspec

from raftreg.config import join_host_port
from raftreg.errors import InvalidRequest
from raftreg.model import ServiceAddress, ServiceInstance, Weights
from raftreg.schema.bodies import Rules, also_accepts, convert, text_in
from raftreg.schema.catalog.checks import CheckBody, CheckDefinition, CheckKind, check_of
from raftreg.schema.catalog.proxies import (
    CONNECT_PROXY,
    LOCAL_ADDRESS,
    SIDECAR_SUFFIX,
    as_sidecar,
    check_mesh_parts,
    check_mesh_types,
    mesh_parts,
    sidecar_id,
    sidecar_registration,
)
from raftreg.schema.catalog.zones import LocalityBody, locality_zone, with_zone
from raftreg.schema.config.unapplied import PROXY, refuse_restrictions
from raftreg.schema.fields import (
    Host,
    MetaMap,
    Name,
    Port,
    Tag,
    Unlisted,
    Weight,
    checked_weights,
    counted,
    meta_of,
    name_of,
    port_of,
    prepared,
    refuse_long_list,
    service_address_of,
)


class WeightsBody(TypedDict, total=False):
    """Weights of an instance. `Passing` is at least 1. If both are 0, they count as not set."""

    Passing: Weight
    Warning: Port


class AddressBody(TypedDict, total=False):
    """An additional address of an instance."""

    Address: Host
    Port: Port


class PortBody(TypedDict, total=False):
    """One of several ports of an instance. Only the default one, or else the first, is kept."""

    Name: str
    Port: Port
    Default: bool


class InstanceBody(TypedDict, total=False):
    """An instance without its name, whose field differs between endpoints."""

    ID: Name
    Tags: list[Tag]
    Address: Host
    TaggedAddresses: Annotated[dict[str, AddressBody], counted("tagged addresses")]
    Port: Port
    Ports: list[PortBody]
    Locality: LocalityBody
    Meta: MetaMap
    Weights: WeightsBody
    EnableTagOverride: bool
    Kind: str
    Proxy: dict[str, Any]
    Connect: dict[str, Any]


def _never_empty(check: object) -> object:
    """Keep a check whose fields are all unset from becoming {}, which means that there is none."""
    return {"Name": ""} | check if check and isinstance(check, dict) else check or {}


_Check = Annotated[CheckBody, prepared(_never_empty)]


@also_accepts("ContentHash Datacenter")
class ServiceBody(InstanceBody, total=False):
    """Registration of a service at an agent."""

    Name: Required[Name]
    Service: Unlisted[str]  # `Name`, as responses have it
    Check: _Check
    Checks: Annotated[list[_Check], counted("checks")]
    Token: str


class ServiceDefinition(msgspec.Struct, frozen=True):
    """An instance with the checks that its agent runs."""

    service: ServiceInstance
    checks: tuple[CheckDefinition, ...] = ()
    #: Id of the service if this is its sidecar, else "".
    sidecar_of: str = ""
    #: The sidecar registered with it. If its port is 0, the agent chooses a free one.
    sidecar: ServiceDefinition | None = None


def service_name_in(obj: object) -> str:
    """Return the service of a decoded registration, without reading the rest; "" if it has none."""
    return text_in(obj, "Name") or text_in(obj, "Service")


def service_definition(
    obj: object, *, node: str = "", rules: Rules = Rules.REQUEST
) -> ServiceDefinition:
    """Read a service registration: PUT /v1/agent/service/register, or a definition file.

    Args:
        obj: The decoded `ServiceBody`.
        node: Name of the agent's node.
        rules: `Rules.PARTIAL` for a stored registration.

    Raises:
        InvalidRequest: The registration is invalid.
        TooLarge: It has too many checks or addresses.
    """
    body = convert(ServiceBody, obj, rules)
    name = body["Name"] or body.get("Service")
    if not name:
        raise InvalidRequest("Missing service name")
    service = instance_of(body, name, body.get("ID") or name, node)
    check_mesh_parts(service)
    checks = _service_checks(body, service, rules)
    inner = sidecar_registration(body.get("Connect"))
    sidecar = None if inner is None else _sidecar(inner, service, rules)
    for row in (service, *([sidecar.service] if sidecar else ())):
        if row.kind == CONNECT_PROXY:
            refuse_restrictions(PROXY, row.proxy)
    return ServiceDefinition(service, checks, sidecar=sidecar)


def instance_of(
    body: InstanceBody, name: str, service_id: str, node: str, *, by_catalog: bool = False
) -> ServiceInstance:
    """Read an instance.

    Args:
        body: The instance.
        name: Its service. The fields of names and ids differ between endpoints.
        service_id: Its id on the node.
        node: Name of its node.
        by_catalog: Apply the rules of Consul's catalog, which checks less than its agent.

    Raises:
        InvalidRequest: A field is invalid.
    """
    proxy, connect = mesh_parts(body.get("Proxy"), body.get("Connect"), by_catalog=by_catalog)
    address = body.get("Address", "")
    return ServiceInstance(
        node=node,
        id=name_of(service_id, "service ID"),
        name=name_of(name, "service name"),
        tags=tuple(body.get("Tags", ())),
        address=address if by_catalog else service_address_of(address),
        port=service_port_of(body),
        meta=with_zone(
            meta_of(body.get("Meta", {}), "Service"), locality_zone(body.get("Locality"))
        ),
        tagged_addresses={tag: _address(it) for tag, it in body.get("TaggedAddresses", {}).items()},
        weights=_weights(body.get("Weights", {}), by_catalog=by_catalog),
        enable_tag_override=body.get("EnableTagOverride", False),
        kind=body.get("Kind", ""),
        proxy=proxy,
        connect=connect,
    )


def service_port_of(body: InstanceBody) -> int:
    """Return the port of an instance: `Port`, or else the default one of `Ports`, or its first."""
    port, ports = body.get("Port", 0), body.get("Ports")
    if not port and ports:
        port = next((item for item in ports if item.get("Default")), ports[0]).get("Port", 0)
    return port_of(port)


def _address(body: AddressBody) -> ServiceAddress:
    return ServiceAddress(service_address_of(body.get("Address", "")), port_of(body.get("Port", 0)))


def _weights(body: WeightsBody, *, by_catalog: bool) -> Weights:
    """Read the weights of an instance; 1 and 1 by default.

    Consul's catalog takes a `Passing` of 0 as not set even if `Warning` is set. Its agent refuses
    that.
    """
    weights = Weights(body.get("Passing", 1), body.get("Warning", 1))
    # Clients in Go always send both, with 0 for a weight that is not set.
    if not weights.passing and (by_catalog or not body.get("Warning")):
        return Weights()
    return checked_weights(weights)


def check_instance(row: ServiceInstance) -> None:
    """Check an instance that arrives as a row, by the rules of a registration in the catalog.

    Raises:
        InvalidRequest: A field is invalid.
    """
    name_of(row.id, "service ID")
    name_of(row.name, "service name")
    port_of(row.port)
    meta_of(row.meta, "Service")
    checked_weights(row.weights)
    refuse_long_list("tagged addresses", len(row.tagged_addresses))
    for tagged in row.tagged_addresses.values():
        service_address_of(tagged.address)
        port_of(tagged.port)
    check_mesh_types(row)
    check_mesh_parts(row)


def _sidecar(obj: object, owner: ServiceInstance, rules: Rules) -> ServiceDefinition:
    """Read `Connect.SidecarService`, completed with the values of its service."""
    body = convert(ServiceBody, obj, rules, "Connect.SidecarService")
    if body.get("ID"):
        raise InvalidRequest(
            "Invalid SidecarService: A SidecarService cannot specify an ID as this is managed by "
            "the agent"
        )
    if sidecar_registration(body.get("Connect")) is not None:
        raise InvalidRequest(
            "Invalid SidecarService: A SidecarService cannot have a nested SidecarService"
        )
    if owner.connect.get("Native"):
        raise InvalidRequest("Invalid Connect: Native and SidecarService exclude each other")
    name = body["Name"] or body.get("Service") or owner.name + SIDECAR_SUFFIX
    row = as_sidecar(instance_of(body, name, sidecar_id(owner.id), owner.node), owner)
    check_mesh_parts(row, sidecar=True)
    checks = _service_checks(body, row, rules)
    return ServiceDefinition(row, checks, sidecar_of=owner.id)


def with_port(sidecar: ServiceDefinition, port: int) -> ServiceDefinition:
    """Set the port of a sidecar. One without checks gets the default ones.

    These are Consul's: a TCP check of the port, and an alias of the service's health.
    """
    row = msgspec.structs.replace(sidecar.service, port=port)
    checks = sidecar.checks or _sidecar_checks(row, sidecar.sidecar_of)
    return msgspec.structs.replace(sidecar, service=row, checks=checks)


def is_default_probe(check: CheckDefinition, row: ServiceInstance) -> bool:
    """Return whether a check is the TCP check that `with_port` gives to a sidecar."""
    return row.kind == CONNECT_PROXY and check == _sidecar_checks(row, "")[0]


def _sidecar_checks(row: ServiceInstance, owner: str) -> tuple[CheckDefinition, ...]:
    """Return the default checks of a sidecar. `owner` is the id of its service."""
    host = row.address or row.proxy.get("LocalServiceAddress") or LOCAL_ADDRESS
    return (
        CheckDefinition(
            check_id=f"service:{row.id}:1",
            name="Connect Sidecar Listening",
            kind=CheckKind.TCP,
            service_id=row.id,
            tcp=join_host_port(host, row.port),
            interval_s=10.0,
        ),
        CheckDefinition(
            check_id=f"service:{row.id}:2",
            name=f"Connect Sidecar Aliasing {owner}",
            kind=CheckKind.ALIAS,
            service_id=row.id,
            alias_service=owner,
        ),
    )


def _service_checks(
    body: ServiceBody, service: ServiceInstance, rules: Rules
) -> tuple[CheckDefinition, ...]:
    """Read `Check` and `Checks` of a service. Checks without id or name get a default.

    Default ids are numbered if there are several checks, beginning with `Check`, as in Consul.
    """
    given = [item for item in (body.get("Check"), *body.get("Checks", [])) if item]
    refuse_long_list("checks", len(given))
    checks = []
    for number, item in enumerate(given, start=1):
        suffix = f":{number}" if len(given) > 1 else ""
        checks.append(
            check_of(
                item,
                default_id=f"service:{service.id}{suffix}",
                default_name=f"Service '{service.name}' check",
                service_id=service.id,
                is_new=rules is not Rules.PARTIAL,
            )
        )
    ids = [check.check_id for check in checks]
    if len(set(ids)) != len(ids):
        raise InvalidRequest(f"Invalid check: the same CheckID twice in {ids}")
    return tuple(checks)


def with_own_checks(definition: ServiceDefinition, known: Container[str]) -> ServiceDefinition:
    """Return a registration in which each check of a missing instance is one of its own.

    Otherwise the check would later belong to whichever instance gets that id.

    Args:
        definition: The registration.
        known: Ids of the instances on the host.
    """
    ids = {part.service.id for part in (definition, definition.sidecar) if part is not None}

    def is_missing(check: CheckDefinition) -> bool:
        return (
            bool(check.service_id) and check.service_id not in ids and check.service_id not in known
        )

    def own(part: ServiceDefinition) -> ServiceDefinition:
        if not any(map(is_missing, part.checks)):
            return part
        checks = (
            msgspec.structs.replace(check, service_id=part.service.id)
            if is_missing(check)
            else check
            for check in part.checks
        )
        return msgspec.structs.replace(part, checks=tuple(checks))

    if definition.sidecar is not None:
        definition = msgspec.structs.replace(definition, sidecar=own(definition.sidecar))
    return own(definition)
