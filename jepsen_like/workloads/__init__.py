"""Workloads: the operations of the clients, each with the checker of its history."""

from typing import Final

from jepsen_like.workloads.answers import Answers
from jepsen_like.workloads.append import Append
from jepsen_like.workloads.bank import Bank
from jepsen_like.workloads.base import Workload
from jepsen_like.workloads.catalog import Catalog
from jepsen_like.workloads.datacenters import Datacenters
from jepsen_like.workloads.lock import Lock
from jepsen_like.workloads.lock_programs import LockPrograms
from jepsen_like.workloads.mesh import Mesh
from jepsen_like.workloads.once import Once
from jepsen_like.workloads.register import Register
from jepsen_like.workloads.sets import SetInKeys, SetInLists
from jepsen_like.workloads.timeline import Timelines
from jepsen_like.workloads.tokens import Tokens
from jepsen_like.workloads.unique import Unique
from jepsen_like.workloads.watch import Watch

_ALL: Final[tuple[type[Workload], ...]] = (
    Register,
    SetInLists,
    SetInKeys,
    Append,
    Unique,
    Bank,
    Lock,
    LockPrograms,
    Watch,
    Catalog,
    Answers,
    Once,
    Tokens,
    Timelines,
    Mesh,
    Datacenters,
)

#: Every workload by its name on the command line.
WORKLOADS: Final[dict[str, type[Workload]]] = {kind.name: kind for kind in _ALL}

#: Workloads that need only one registry, so that the simulator can run them.
SIMULATED: Final[dict[str, type[Workload]]] = {
    name: kind for name, kind in WORKLOADS.items() if not (kind.mesh or kind.east or kind.processes)
}
