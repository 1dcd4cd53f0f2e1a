"""Maps instances of the registry to EndpointSlices, and compares them with present ones. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from msgspec.structs import replace

from raftreg.client.records import HealthEntry
from raftreg.errors import InvalidRequest
from raftreg.model import Status
from raftreg_cli.kubernetes.annotations import service_name
from raftreg_cli.kubernetes.objects import (
    IMPORT,
    MANAGER,
    Cluster,
    Conditions,
    Endpoint,
    Key,
    Labels,
    Metadata,
    Owner,
    Service,
    Slice,
    family_of,
    subject,
)
from raftreg_cli.mistakes import Mistake

#: Each imported service takes a connection to the registry.
IMPORTS_MAX: Final = 500
_SLICE_ENDPOINTS_MAX: Final = 1_000  #: the limit of Kubernetes
_STAY: Final = "Its endpoints stay as they are"


class Target(NamedTuple):
    """An instance that pods can call. `family` is "IPv4" or "IPv6"; `port` is 0 if it has none."""

    family: str
    port: int
    address: str
    is_ready: bool


class Answer(NamedTuple):
    """The instances of a service in the registry.

    Attributes:
        targets: The usable ones; None while the registry gives no complete answer.
        faults: Why the answer or instances are missing.
    """

    targets: tuple[Target, ...] | None = None
    faults: tuple[str, ...] = ()


class Write(NamedTuple):
    """A request for a slice: POST, or PUT or DELETE with the version that it expects."""

    method: str
    slice: Slice


class Plan(NamedTuple):
    """The result of a comparison. `names` are the services to watch in the registry."""

    names: set[str]
    writes: list[Write]
    mistakes: list[Mistake]


def answer_of(entries: Iterable[HealthEntry], own_node: str) -> Answer:
    """Convert the instances of a service. A warning counts as ready, as in DNS."""
    targets: list[Target] = []
    faults: set[str] = set()
    for entry in entries:
        if entry.node.name == own_node:
            faults.add("the exports of this cluster are left out")
        elif address := _routable(entry.address):
            family, is_ready = family_of(address), entry.status != Status.CRITICAL
            targets.append(Target(family, entry.service.port, address, is_ready))
        else:
            faults.add(f"{entry.address!r} is left out: pods need a routable IP address")
    return Answer(tuple(sorted(targets)), tuple(sorted(faults)))


def failed(reason: str) -> Answer:
    """Return the answer after a failed read."""
    return Answer(None, (f"{reason}. {_STAY}",))


def _routable(text: str) -> str:
    """Return an IP address in canonical form; "" if Kubernetes refuses it as an endpoint."""
    try:
        address = ip_address(text)
    except ValueError:
        return ""
    address = getattr(address, "ipv4_mapped", None) or address
    is_local = address.is_loopback or address.is_link_local or "%" in text
    return "" if is_local or address.is_unspecified or address.is_multicast else str(address)


def plan(cluster: Cluster, answers: Mapping[str, Answer]) -> Plan:
    """Compare the imported slices with the answers of the registry.

    The slices of a Service stay while its answer is missing or its annotation is wrong.
    """
    present = {key: each for key, each in cluster.slices.items() if each.is_imported}
    result, unknown = Plan(set(), [], []), set[Key]()
    for service in cluster.services.values():
        if IMPORT not in service.metadata.annotations or service.metadata.deletion_timestamp:
            continue
        answer = _answer(service, answers, result.names)
        result.mistakes.extend(Mistake(subject(service.key), fault) for fault in answer.faults)
        if answer.targets is None:
            unknown.add(service.key)
        for new in _slices(service, answer.targets or ()):
            present.pop(new.key, None)
            result.writes.extend(_write(cluster.slices.get(new.key), new))
    gone = (each for each in present.values() if each.service not in unknown)
    result.writes.extend(Write("DELETE", each) for each in gone)
    return result


def _answer(service: Service, answers: Mapping[str, Answer], names: set[str]) -> Answer:
    """Return the instances for a Service with the annotation, and add its service to `names`."""
    spec = service.spec
    if spec.selector or spec.type == "ExternalName":
        return Answer((), (f"{IMPORT} has no effect with a selector or an external name",))
    try:
        name = service_name(service.metadata.annotations[IMPORT], IMPORT)
    except InvalidRequest as error:
        return failed(error.message)
    if name not in names and len(names) == IMPORTS_MAX:
        return failed(f"{IMPORT}: a registrar imports at most {IMPORTS_MAX} services")
    names.add(name)
    answer = _in_families(answers.get(name, Answer()), service.families)
    faults = [f"{IMPORT} of {name}: {fault}" for fault in answer.faults]
    if len(spec.ports) > 1:
        faults.append(f"{IMPORT} fills only the first port: write a Service for each")
    return Answer(answer.targets, tuple(faults))


def _in_families(answer: Answer, families: Sequence[str]) -> Answer:
    """Leave out the instances of other address families, whose slices kube-proxy would ignore."""
    if answer.targets is None:
        return answer
    faults = (
        f"{family} instances are left out: add {family} to the Service's ipFamilies, "
        f"or register them with {families[0]} addresses"
        for family in {each.family for each in answer.targets}.difference(families)
    )
    targets = tuple(each for each in answer.targets if each.family in families)
    return Answer(targets, (*answer.faults, *faults))


def _slices(service: Service, targets: Sequence[Target]) -> Iterator[Slice]:
    """Yield a slice for each address family, port number and 1,000 addresses."""
    (namespace, name), ports = service.key, service.spec.ports[:1]
    groups: defaultdict[tuple[str, int], dict[str, bool]] = defaultdict(dict)
    for family, number, address, is_ready in targets:
        if service.spec.publish_not_ready_addresses and not is_ready:
            continue  # that field asks the readers of a slice to ignore its conditions
        group = groups[family, number or next((port.port or 0 for port in ports), 0)]
        group[address] = is_ready or group.get(address, False)
    for (family, number), group in groups.items():
        # A missing condition counts as true, and Traefik reads only `serving`.
        endpoints = [
            Endpoint((address,), Conditions(ready=is_ready, serving=is_ready))
            for address, is_ready in group.items()
        ]
        for part, start in enumerate(range(0, len(endpoints), _SLICE_ENDPOINTS_MAX)):
            yield Slice(
                metadata=Metadata(
                    namespace=namespace,
                    name=f"{name}.{MANAGER}-{family.lower()}-{number}-{part}",
                    labels=Labels(service=name, manager=MANAGER),
                    owner_references=(Owner("v1", "Service", name, service.metadata.uid),),
                ),
                address_type=family,
                ports=tuple(replace(port, port=number, node_port=0) for port in ports) or None,
                endpoints=tuple(endpoints[start : start + _SLICE_ENDPOINTS_MAX]),
            )


def _write(old: Slice | None, new: Slice) -> Iterator[Write]:
    if old is None:
        yield Write("POST", new)
    elif _content(old) != _content(new):
        metadata = replace(new.metadata, resource_version=old.metadata.resource_version)
        yield Write("PUT", replace(new, metadata=metadata))


def _content(each: Slice) -> tuple[object, ...]:
    return each.metadata.labels, each.metadata.owner_references, each.ports or (), each.endpoints
