"""Faults, each with the proof that it took effect."""

from typing import Final

from jepsen_like.nemeses import (
    addresses,
    clock,
    clones,
    datacenters,
    disk,
    lasting,
    membership,
    mesh,
    network,
    process,
    restarts,
    services,
    stagger,
)
from jepsen_like.nemeses.base import Fault

#: All faults, by name.
FAULTS: Final[dict[str, type[Fault]]] = {
    kind.name: kind
    for module in (
        *(network, process, disk, clock, membership, stagger),
        *(addresses, clones, restarts, services, mesh, lasting, datacenters),
    )
    for kind in module.FAULTS
}
