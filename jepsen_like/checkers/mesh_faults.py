"""Relates faults to calls through the mesh: which callers, instances and changes they affect. No
I/O.

Programs are named "what@host". A fault with `only` in its facts affects the programs named there
and no others. One with `apart` cuts the hosts of services off from each other, in these groups.
Other faults affect servers or the network, and are identified by their names.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from jepsen_like.checkers.findings import Fault, Faults
from jepsen_like.history import Event

#: Faults that affect all hosts and so all calls; "busy" is a lack of processors.
EVERYWHERE: Final = frozenset({"loss", "delay", "reorder", "bandwidth", "duplicate", "busy"})
_NS: Final = 1_000_000_000


def host_of(program: str) -> str:
    """Return the host in a program's name; an agent's name is returned unchanged."""
    return program.rpartition("@")[2]


class FaultEffects:
    """The faults of a history, with their effects on callers, instances and hosts.

    Args:
        events: The history.
        recovery_s: Time after a healing in which the fault still counts as active.
    """

    def __init__(self, events: Sequence[Event], recovery_s: float) -> None:
        self._faults = Faults(events).all
        self._recovery_s = recovery_s
        self._recovery_ns = int(recovery_s * _NS)

    def has_reached(self, host: str, since_ns: int, until_ns: int, settle_s: float) -> bool:
        """Return whether a change has certainly reached a host: for `settle_s` no fault delayed it.

        Args:
            host: Host whose agent and sidecars need the change.
            since_ns: Time of the change's acknowledgement.
            until_ns: Time by which the change must have arrived.
            settle_s: Required time without a fault, in seconds.
        """
        settle_ns, free_ns = int(settle_s * _NS), since_ns
        for start_ns, end_ns in self._hindered(host):
            if start_ns - free_ns >= settle_ns:
                break
            free_ns = max(free_ns, end_ns)
        return until_ns - free_ns >= settle_ns

    def _hindered(self, host: str) -> Iterator[tuple[int, int]]:
        """Yield the periods in which a host may not get changes, by their beginnings."""
        for fault in self._faults:
            if _hinders(fault, host):
                yield fault.start_ns, self._end_ns(fault)

    def hit(self, caller: str, start_ns: int, end_ns: int) -> bool:
        """Return whether a fault affected the caller itself during a call or shortly before."""
        touched = any(
            caller in (_listed(fault, "only") or ()) for fault in self._during(start_ns, end_ns)
        )
        return touched or self._rebooted(host_of(caller), start_ns)

    def unreachable(
        self, caller: str, instances: Iterable[str], start_ns: int, end_ns: int
    ) -> set[str]:
        """Return the instances that may have been unreachable for a caller, or not working.

        Args:
            caller: Name of the caller.
            instances: Names of all instances.
            start_ns: Begin of the call.
            end_ns: End of the call.
        """
        faults = list(self._during(start_ns, end_ns))
        return {
            name
            for name in instances
            if any(_between(each, host_of(caller), host_of(name)) for each in faults)
            or self._rebooted(host_of(name), start_ns)
        }

    def _rebooted(self, host: str, now_ns: int) -> bool:
        """Return whether a host was restarted and may still lack its certificates, which are not on
        disk and come from the servers.
        """
        return any(
            fault.end_ns is not None
            and fault.end_ns <= now_ns
            and {host, f"api-proxy@{host}"} <= set(_listed(fault, "only") or ())
            and not self.has_reached(host, fault.end_ns, now_ns, self._recovery_s)
            for fault in self._faults
        )

    def _during(self, start_ns: int, end_ns: int) -> Iterator[Fault]:
        return (
            fault
            for fault in self._faults
            if fault.start_ns <= end_ns and self._end_ns(fault) >= start_ns
        )

    def _end_ns(self, fault: Fault) -> int:
        return 1 << 62 if fault.end_ns is None else fault.end_ns + self._recovery_ns


def _hinders(fault: Fault, host: str) -> bool:
    """Return whether a fault may delay changes for a host. They come from the servers through its
    agent, so faults of instances don't.
    """
    if _listed(fault, "apart") is not None:
        return False
    only = _listed(fault, "only")
    if only is None:
        return True
    return any(host_of(name) == host and not name.startswith("api@") for name in only)


def _between(fault: Fault, caller: str, host: str) -> bool:
    """Return whether a fault may affect calls from one host to an instance on another."""
    if fault.name in EVERYWHERE:
        return True
    groups = _listed(fault, "apart")
    if groups is not None:
        return not any(caller in group and host in group for group in groups)
    # A host without its agent still makes and accepts calls.
    return any(host_of(name) == host and name != host for name in _listed(fault, "only") or ())


def _listed(fault: Fault, name: str) -> list[Any] | None:
    """Return a list from a fault's facts; None without this name."""
    for facts in fault.facts:
        if isinstance(facts, dict) and name in facts:
            found: list[Any] = facts[name]
            return found
    return None
