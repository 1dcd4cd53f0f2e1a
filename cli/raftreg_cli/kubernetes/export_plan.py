"""Maps Services to instances, and compares them with the registered ones. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from raftreg.core.limits.rules import NODE_INSTANCES_MAX
from raftreg.errors import InvalidRequest
from raftreg.schema.catalog.zones import with_zone
from raftreg_cli.kubernetes import annotations as notes
from raftreg_cli.kubernetes.objects import Cluster, Endpoint, Key, Port, Service, Slice, subject
from raftreg_cli.mistakes import Mistake

#: The id of an instance follows in the id of its check.
CHECK: Final = "ready:"
_KEPT: Final = "Until it is corrected, former instances follow their pods, and no instance is added"


class Instance(msgspec.Struct, frozen=True, gc=False):
    """An exported instance with its check. `is_ready` is None if the check is missing."""

    name: str
    address: str
    port: int
    tags: tuple[str, ...]
    meta: dict[str, str]
    is_ready: bool | None

    @property
    def id(self) -> str:
        """Its id. The registry ignores the letter case of ids."""
        return f"{self.name}:{self.address}:{self.port}".lower()

    @property
    def service(self) -> Key:
        """Namespace and name of its Service."""
        return self.meta.get(notes.NAMESPACE_META, ""), self.meta.get(notes.SERVICE_META, "")


#: Instances by their ids.
Instances = dict[str, Instance]
#: The id of an instance with its new state; None deletes it.
Change = tuple[str, Instance | None]
#: Address, port number, readiness and zone ("" if it is unknown) of an instance.
_Target = tuple[str, int, bool, str]


def wanted(
    cluster: Cluster, registered: Instances, *, export_all: bool
) -> tuple[Instances, list[Mistake]]:
    """Return the instances that the registry should have, and what is wrong with Services.

    Older Services win a conflict. At the limit of a node, registered instances win.
    """
    slices, former = _by_service(cluster.slices.values()), _former(registered)
    found: Instances = {}
    mistakes: list[Mistake] = []
    default_names: dict[str, Key] = {}
    for service in sorted(cluster.services.values(), key=_age):
        where, own = subject(service.key), slices[service.key]
        mistakes += (Mistake(where, f"{key} is unknown") for key in notes.unknown(service))
        try:
            exports = notes.exports_of(service, by_default=export_all)
            if exports:
                _claim_default_name(service, default_names)
                mistakes += (Mistake(where, each) for each in _family_faults(cluster, service, own))
            instances: Iterable[Instance] = (
                Instance(each.name, address, port, each.tags, with_zone(each.meta, zone), is_ready)
                for each in exports
                for address, port, is_ready, zone in _targets(cluster, service, own, each.port)
            )
        except InvalidRequest as error:
            mistakes.append(Mistake(where, f"{error.message}. {_KEPT}"))
            instances = _kept(former[service.key], _targets(cluster, service, own, 0))
        for instance in instances:
            known = found.setdefault(instance.id, instance)
            if instance.is_ready and not known.is_ready:  # a pod may be in two slices
                found[instance.id] = instance
    return found, [*mistakes, *_cut_to_limit(found, registered)]


def _age(service: Service) -> tuple[str, Key]:
    return service.metadata.creation_timestamp or "", service.key


def _by_service(slices: Iterable[Slice]) -> defaultdict[Key, list[Slice]]:
    """Group slices. Imported ones are left out: their instances are in the registry already."""
    found: defaultdict[Key, list[Slice]] = defaultdict(list)
    for each in slices:
        if each.endpoints and not each.is_imported:
            found[each.service].append(each)
    return found


def _former(registered: Instances) -> defaultdict[Key, list[Instance]]:
    found: defaultdict[Key, list[Instance]] = defaultdict(list)
    for instance in registered.values():
        found[instance.service].append(instance)
    return found


def _claim_default_name(service: Service, taken: dict[str, Key]) -> None:
    """Refuse a name that two Services have by chance: `a-b` in `c`, and `a` in `b-c`."""
    if notes.NAME not in service.metadata.annotations:
        name = notes.default_name(service)
        if (first := taken.setdefault(name, service.key)) != service.key:
            raise InvalidRequest(f"{subject(first)} has the name {name!r}: set {notes.NAME}")


def _targets(
    cluster: Cluster, service: Service, slices: Sequence[Slice], port: Port | int
) -> Iterator[_Target]:
    """Yield the target of each instance; some may repeat. A load balancer has no zone."""
    families = _families(service, slices)
    pods = _pods((each for each in slices if each.address_type in families[:1]), port)
    match service.spec.type:
        case "LoadBalancer":
            number = port if isinstance(port, int) else port.port or 0
            is_ready = any(pod.is_ready for pod, _ in pods)
            ingresses = service.status.load_balancer.ingress
            addresses = filter(None, (each.ip or each.hostname for each in ingresses))
            yield from ((address, number, is_ready, "") for address in addresses)
        case "NodePort":
            number = port if isinstance(port, int) else port.node_port
            for pod, _ in pods:
                node = cluster.nodes.get(("", pod.node_name))
                if node is not None and (address := node.address_in(families)):
                    yield address, number, pod.is_ready, pod.zone
        case _:
            yield from ((pod.addresses[0], number, pod.is_ready, pod.zone) for pod, number in pods)


def _families(service: Service, slices: Sequence[Slice]) -> list[str]:
    """Return the address families in which a Service exists and has endpoints, in its order."""
    present = {each.address_type for each in slices}
    return [family for family in service.families if family in present]


def _family_faults(cluster: Cluster, service: Service, slices: Sequence[Slice]) -> Iterator[str]:
    """Describe the endpoints and nodes that are left out because of their address family."""
    families = _families(service, slices)
    if slices and not families:
        yield "its endpoints are left out: add their address family to its ipFamilies"
    elif service.spec.type == "NodePort":
        for name in {pod.node_name for pod, _ in _pods(slices, 0)}:
            node = cluster.nodes.get(("", name))
            if node is not None and not node.address_in(families):
                yield f"node {name} is left out: give it an {families[0]} address with --node-ip"


def _pods(slices: Iterable[Slice], port: Port | int) -> Iterator[tuple[Endpoint, int]]:
    """Yield the endpoints that have a port, with its number."""
    for each in slices:
        # A named target port may have another number in each slice, or be missing.
        numbers = {target.name: target.port for target in each.ports or ()}
        number = port if isinstance(port, int) else numbers.get(port.name)
        if number is not None:
            yield from ((pod, number) for pod in each.endpoints or () if pod.addresses)


def _kept(former: Iterable[Instance], targets: Iterable[_Target]) -> Iterator[Instance]:
    """Yield the former instances of a Service whose addresses it still has, with their health."""
    ready = {address: is_ready for address, _, is_ready, _ in sorted(targets, key=lambda t: t[2])}
    for instance in former:
        if instance.address in ready:
            yield replace(instance, is_ready=ready[instance.address])


def _cut_to_limit(found: Instances, registered: Instances) -> set[Mistake]:
    """Remove the new instances for which the node has no room, and name their Services."""
    excess = len(found) - NODE_INSTANCES_MAX
    if excess <= 0:
        return set()
    reason = f"instances are left out: a registrar exports at most {NODE_INSTANCES_MAX:,}"
    new = [key for key in found if key not in registered]
    return {Mistake(subject(found.pop(key).service), reason) for key in new[-excess:]}


def changes(registered: Instances, found: Instances) -> list[Change]:
    """Return the differences, the most urgent first: health, deletions, other changes, additions.

    The next comparison gets the additions for which only the deletions make room. It also gets the
    other changes of an instance whose health has changed, since a full store may refuse them.
    """
    changed = [(key, new) for key, new in found.items() if registered.get(key, new) != new]
    added = [(key, new) for key, new in found.items() if key not in registered]
    health = ((key, replace(registered[key], is_ready=new.is_ready)) for key, new in changed)
    return [
        *((key, new) for key, new in health if new != registered[key]),
        *((key, None) for key in registered if key not in found),
        *((key, new) for key, new in changed if new.is_ready == registered[key].is_ready),
        *added[: max(NODE_INSTANCES_MAX - len(registered), 0)],
    ]


def operations(node: str, change: Change) -> list[dict[str, Any]]:
    """Return the operations of a transaction for a change."""
    key, new = change
    if new is None:
        return [{"Service": {"Verb": "delete", "Node": node, "Service": {"ID": key}}}]
    row = {"ID": key, "Service": new.name, "Address": new.address, "Port": new.port}
    check = {
        "CheckID": CHECK + key,
        "ServiceID": key,
        "Name": "Kubernetes readiness",
        "Status": "passing" if new.is_ready else "critical",
        "Output": f"{subject(new.service)}: {'ready' if new.is_ready else 'not ready'}",
    }
    service = {**row, "Tags": new.tags, "Meta": new.meta}
    return [
        {"Service": {"Verb": "set", "Node": node, "Service": service}},
        {"Check": {"Verb": "set", "Check": {"Node": node, **check}}},
    ]


def with_agents(
    cluster: Cluster, instances: Mapping[str, Instance], agents: Set[str]
) -> set[Mistake]:
    """Name the Services with a pod at the address of an agent. An agent on a node is no mistake."""
    pods = agents - {row.address for n in cluster.nodes.values() for row in n.status.addresses}
    reason = "its pods have agents, and exported instances are called past their sidecars"
    services = {each.service for each in instances.values() if each.address in pods}
    return {Mistake(subject(key), f"{reason}: set {notes.SYNC} to false") for key in services}
