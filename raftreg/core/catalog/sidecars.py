"""Instances together with their sidecars: calls of the mesh need both to be healthy."""

from collections.abc import Collection, Iterable, Iterator, Sequence

from raftreg.core import reads
from raftreg.core.catalog.rows import mesh_service
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic, fold
from raftreg.core.mesh import reads as mesh_reads
from raftreg.core.reads import Found, MetaFilter, ServiceEntry
from raftreg.model import ServiceInstance, Status

#: An instance with its sidecars. A sidecar without an instance stands for its program.
Paired = tuple[ServiceInstance, Sequence[ServiceInstance]]


class SidecarEntry(ServiceEntry, frozen=True):
    """An instance whose checks include those of its sidecar, whose id is `sidecar`; "": none."""

    sidecar: str = ""


def is_sidecar(row: ServiceInstance) -> bool:
    """Return whether a registration is the proxy of a service."""
    return row.kind == "connect-proxy" and bool(mesh_service(row))


def named_instances(sidecars: Iterable[ServiceInstance]) -> set[tuple[str, str]]:
    """Return node and id of the instances that sidecars name."""
    return {(row.node, str(row.proxy.get("DestinationServiceID"))) for row in sidecars}


def represented(
    catalog: Catalog, sidecar: ServiceInstance, service: str, taken: Collection[tuple[str, str]]
) -> list[ServiceInstance]:
    """Return the instances that a sidecar represents, all on its own host.

    These are the one that it names, or else those at the port that it forwards to, as an instance
    may come back under another id. A sidecar without id and port may represent any instance, so all
    are returned except those in `taken`, which other sidecars name.
    """
    named, port = sidecar.proxy.get("DestinationServiceID"), sidecar.proxy.get("LocalServicePort")
    found = catalog.service(sidecar.node, named) if named else None
    if found is not None and fold(found.name) == fold(service):
        return [found]
    here = [
        each
        for each in catalog.services_named(sidecar.node, service)
        if (each.node, each.id) not in taken
    ]
    at_port = [each for each in here if port and each.port == port]
    return at_port or ([] if named else here)


def paired(catalog: Catalog, name: str) -> Iterator[Paired | None]:
    """Yield the instances of a service with their sidecars, then sidecars without an instance.

    None marks a step without a result.
    """
    instances = yield from catalog.scan_instances(name)
    sidecars = list(filter(is_sidecar, (yield from catalog.scan_instances(name, connected=True))))
    taken = named_instances(sidecars)
    beside: dict[tuple[str, str], list[ServiceInstance]] = {}
    alone: list[Paired] = []
    for sidecar in sidecars:
        rows = represented(catalog, sidecar, name, taken)
        for row in rows:
            beside.setdefault((row.node, row.id), []).append(sidecar)
        if not rows:
            alone.append((sidecar, (sidecar,)))
        yield None
    for row in instances:
        yield row, beside.get((row.node, row.id), ())
    yield from alone


def entries(
    catalog: Catalog, pairs: Iterable[Paired], tags: Sequence[str] = (), node_meta: MetaFilter = ()
) -> list[ServiceEntry]:
    """Return a `SidecarEntry` for each instance that matches the filters."""
    found: list[ServiceEntry] = []
    for row, sidecars in pairs:
        for entry in reads.entries_of(catalog, (row,), tags, node_meta):
            checks = catalog.health_checks(row)
            for sidecar in sidecars:
                if sidecar.id != row.id:
                    checks += tuple(catalog.checks_of_instance(sidecar.node, sidecar.id))
            found.append(SidecarEntry(entry.node, row, checks, sidecars[0].id if sidecars else ""))
    return found


def health_service(
    catalog: Catalog,
    name: str,
    tags: Sequence[str] = (),
    passing_only: bool = False,
    node_meta: MetaFilter = (),
) -> Found[list[ServiceEntry]]:
    """Return the result of `reads.health_service`, with the checks of sidecars."""
    found = scan_health(catalog, name, tags, passing_only, node_meta)
    return Found(catalog.last_change(topics_health_service(name)), list(filter(None, found)))


def scan_health(
    catalog: Catalog, name: str, tags: Sequence[str], passing_only: bool, node_meta: MetaFilter
) -> Iterable[ServiceEntry | None]:
    """Return the entries of `health_service` in the form of `reads.look_up`."""

    def steps(at: Catalog) -> Iterator[ServiceEntry | None]:
        for pair in paired(at, name):
            found = entries(at, (pair,), tags, node_meta) if pair else []
            is_wanted = found and (not passing_only or found[0].status is Status.PASSING)
            yield found[0] if is_wanted else None

    pinned = catalog.pinned(name)
    return list(filter(None, steps(catalog))) if pinned is None else steps(pinned)


def topics_health_service(name: str) -> tuple[Topic, ...]:
    """Return the topics of `health_service`."""
    return (*reads.topics_health_service(name), *mesh_reads.topics_health_connected(name))
