"""Selects the next faults: one, several at a time, or a random mixture."""

import difflib
from collections.abc import Iterable, Mapping, Sequence
from random import Random
from typing import Final, Protocol

from jepsen_like.environment.api import Need
from jepsen_like.nemeses.base import Fault

NONE: Final = "none"  #: nemesis that injects nothing
MIXED: Final = "mixed"  #: nemesis that selects among all faults
TOGETHER: Final = "+"  #: separates the names of simultaneous faults
_PAIR_SHARE: Final = 0.4  #: share of rounds with two faults in the mixture

#: Families whose faults stop, restart or replace servers. Two of them at a time could leave the
#: cluster without a majority for ever, or invalidate each other's proof.
_OF_SERVERS: Final = frozenset({"process", "disk", "membership", "stagger"})
#: The same for services: a stopped instance can't misbehave.
_OF_SERVICES: Final = frozenset({"services", "mesh"})
#: Families whose faults are combinations already, or judge the cluster while they last.
_ALONE: Final = frozenset({"stagger", "addresses", "clones", "restarts", "lasting", "datacenters"})


class UnknownName(Exception):
    """No workload, nemesis or bug has this name; the text suggests similar names."""


class Unable(Exception):
    """This machine, or a cluster of this size, lacks something that is needed; the text has the
    reason.
    """


class FaultSelector(Protocol):
    """Selects the faults of each round."""

    @property
    def faults(self) -> Sequence[Fault]:
        """All faults that may be selected, each once."""
        ...

    def next(self) -> Sequence[Fault]:
        """Return the faults of the next round, in the order of injection; empty: no more rounds."""
        ...


class Together:
    """Selects the same faults in every round.

    Args:
        faults: In the order of injection; empty for a run without faults.
    """

    def __init__(self, faults: Sequence[Fault]) -> None:
        self.faults = tuple(faults)

    def next(self) -> Sequence[Fault]:
        """Return all faults."""
        return self.faults


class Mixed:
    """Selects one fault, or two compatible ones, in a random order.

    Each fault is selected once before any is selected again, so that a long run contains all.

    Args:
        faults: Faults to select from.
        rng: Selects.
    """

    def __init__(self, faults: Sequence[Fault], rng: Random) -> None:
        self.faults = tuple(faults)
        self._rng = rng
        self._bag: list[Fault] = []

    def next(self) -> Sequence[Fault]:
        """Return the next fault, sometimes together with the next compatible one."""
        first = self._draw()
        if self._rng.random() >= _PAIR_SHARE:
            return (first,)
        at = next((i for i, one in enumerate(self._bag) if compatible(first, one)), None)
        return (first,) if at is None else (first, self._bag.pop(at))

    def _draw(self) -> Fault:
        if not self._bag:
            self._bag = list(self.faults)
            self._rng.shuffle(self._bag)
        return self._bag.pop(0)


def family(fault: Fault | type[Fault]) -> str:
    """Return the name of the module that defines a fault: "network", "process", "disk",
    "clock", ….
    """
    kind = fault if isinstance(fault, type) else type(fault)
    return kind.__module__.rpartition(".")[2]


def compatible(one: Fault, other: Fault) -> bool:
    """Return whether two faults may be active at the same time: different families that do not
    interfere.
    """
    families = {family(one), family(other)}
    apart = not any(families <= group for group in (_OF_SERVERS, _OF_SERVICES))
    return len(families) == 2 and apart and not families & _ALONE


def parts(name: str, known: Mapping[str, type[Fault]]) -> list[type[Fault]]:
    """Return the faults that a nemesis may inject, whatever the machine supports.

    Args:
        name: "none", "mixed", the name of a fault, or names joined with "+".
        known: All faults, by name.

    Raises:
        UnknownName: A name is unknown.
        Unable: Two faults are of the same family and would undo each other.
    """
    if name == NONE:
        return []
    if name == MIXED:
        return [kind for key, kind in known.items() if key != NONE]
    found = [known[one] for one in _checked(name.split(TOGETHER), known)]
    if len({family(kind) for kind in found}) < len(found):
        raise Unable(f"{name}: faults of the same family would undo each other")
    return found


def _checked(names: Iterable[str], known: Mapping[str, type[Fault]]) -> Iterable[str]:
    for name in names:
        if name not in known or name == NONE:
            raise UnknownName(unknown("nemesis", name, [*known, MIXED, NONE]))
        yield name


def unknown(what: str, name: str, known: Iterable[str]) -> str:
    """Return the error text for an unknown name, with similar names."""
    names = sorted(set(known))
    near = difflib.get_close_matches(name, names, n=3, cutoff=0.5)
    hint = f"did you mean {' or '.join(near)}?" if near else f"there are: {', '.join(names)}"
    return f"there is no {what} {name!r}: {hint}"


def missing(kind: type[Fault], lacks: Mapping[Need, str]) -> str | None:
    """Return the reason why the machine can't inject a fault; None if it can.

    Args:
        kind: The fault.
        lacks: Capabilities that the machine lacks, each with the reason.
    """
    reasons = [lacks[need] for need in sorted(kind.needs, key=lambda n: n.value) if need in lacks]
    return "; ".join(reasons) or None


def fault_selector(
    name: str,
    known: Mapping[str, type[Fault]],
    lacks: Mapping[Need, str],
    rng: Random,
    *,
    agents: int = 0,
    mesh: bool = False,
    east: bool = False,
) -> FaultSelector:
    """Create the selector for a nemesis.

    Args:
        name: See `parts`.
        known: All faults, by name.
        lacks: Capabilities that the machine lacks, each with the reason.
        rng: Selects the faults of "mixed".
        agents: Number of agents in the run; "mixed" omits faults that need more.
        mesh: The run has a mesh; else "mixed" omits faults that need one.
        east: The same for a second datacenter.

    Raises:
        UnknownName: See `parts`.
        Unable: The machine can't inject a named fault, or none of "mixed".
    """
    kinds = parts(name, known)
    if name == MIXED:
        able = [
            kind
            for kind in kinds
            if missing(kind, lacks) is None
            and kind.agents <= agents
            and kind.mesh <= mesh
            and kind.east <= east
        ]
        if not able:
            raise Unable(f"{name}: this machine supports none of the faults")
        return Mixed([kind() for kind in able], rng)
    for kind in kinds:
        if reason := missing(kind, lacks):
            raise Unable(f"{kind.name}: {reason}")
        if kind.mesh and not mesh:
            raise Unable(f"{kind.name} needs a workload with a mesh")
        if kind.east and not east:
            raise Unable(f"{kind.name} needs the workload datacenters")
    return Together([kind() for kind in kinds])
