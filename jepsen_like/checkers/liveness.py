"""Checks that no healthy host that could reach a server was declared dead.

The evidence is a sequence of linearizable reads of the agents' `serfHealth` checks, in notes
`liveness` (`Reading`). A check's index changes only with its status, so two reads also show a death
that began and ended between them. The removal of a host counts as a death.

Rule (false-death): a fault has hindered the host between `MARGIN_S` before the last read without
the death, and the first read with it. A fault hinders a host if it ends or pauses its agent, cuts
it off from all servers, or loses its packets.

Why the margin is sound: a lease ends `LEASE_S` after its last renewal at the earliest, and the
death is committed after the last read without it has begun. So a host that breaks the rule had a
whole lease to renew, and `_COMMIT_S` is left for the commit. A hold on expiries only delays deaths.

Faults of servers are no excuse, not even the loss of all: no lease ends without a leader that has a
majority, and a new leader gives every lease a full term. A fault "busy" hinders all hosts;
`jepsen_like.decide` uses that to call a death on an overloaded machine unknown.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any, Final

import msgspec

from jepsen_like.checkers.findings import Fault, Faults, Findings, value_of
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import NEMESIS, Event

LIVENESS: Final = "liveness"
LEASE_S: Final = 3.0  #: the default of `lease_ttl_s`, which the harness does not change
_COMMIT_S: Final = 1.0
MARGIN_S: Final = LEASE_S + _COMMIT_S
#: Time for an agent's process to start. The nemesis does not wait for that.
START_S: Final = 5.0
#: Faults that hinder every host. Servers that have moved can't be found until DNS follows.
_EVERYWHERE: Final = frozenset({"loss", "bandwidth", "move-servers", "busy"})
_NS: Final = 1_000_000_000


class Health(msgspec.Struct, frozen=True):
    """The check `serfHealth` of a host: whether it is passing, and its `ModifyIndex`."""

    alive: bool
    index: int


class Reading(msgspec.Struct, frozen=True):
    """Value of a note: the first read, a read that differs from the one before, or the last read.

    Attributes:
        hosts: The registered hosts, by name.
        unchanged_ns: Begin of the read before this one.
        last: The faults are healed, and no read follows.
    """

    hosts: dict[str, Health]
    unchanged_ns: int = 0
    last: bool = False


def check_liveness(events: Sequence[Event]) -> Verdict:
    """Check the deaths of hosts. UNKNOWN if the last read is missing, or shows no host.

    The figure `return_s_max` is the longest time from the end of a hindrance until a dead host was
    seen alive.

    Raises:
        MalformedHistory: A note has an invalid value.
    """
    findings, faults = Findings(LIVENESS), Faults(events).all
    notes = [event for event in events if event.process == NEMESIS and event.f == LIVENESS]
    readings: list[tuple[Event, Reading]] = [(note, value_of(note, Reading)) for note in notes]
    deaths, return_ns_max = 0, 0.0
    for (earlier, before), (note, now) in pairwise(readings):
        for host, old in before.hosts.items():
            new = now.hosts.get(host)
            if new == old:
                continue
            ends_ns = [end for start, end in _hindrances(faults, host) if start <= note.time_ns]
            free_ns = max(ends_ns, default=-math.inf)
            if new is None or old.alive or not new.alive:
                deaths += 1
                if free_ns < now.unchanged_ns - MARGIN_S * _NS:
                    findings.add("false-death", _message(host, note, now, faults), earlier, note)
            else:
                return_ns_max = max(return_ns_max, note.time_ns - max(free_ns, earlier.time_ns))
    if not any(reading.last and reading.hosts for _, reading in readings):
        findings.unknown("no server listed the hosts after the faults were healed")
    findings.figures |= {"deaths": deaths, "return_s_max": round(return_ns_max / _NS, 1)}
    return findings.verdict()


def _message(host: str, note: Event, reading: Reading, faults: Sequence[Fault]) -> str:
    what = "declared dead" if host in reading.hosts else "removed"
    begun = [fault for fault in faults if fault.start_ns <= note.time_ns and fault.name != "busy"]
    after = f"; {begun[-1].name} began at {begun[-1].start_ns / _NS:.1f} s" if begun else ""
    return (
        f"{host} was {what} between {reading.unchanged_ns / _NS:.1f} and {note.time_ns / _NS:.1f} s"
        f", though it ran and could reach a server for a whole lease{after}"
    )


def _hindrances(faults: Sequence[Fault], host: str) -> Iterator[tuple[float, float]]:
    """Yield begin and end, in ns, of the periods in which a host may have been unable to renew."""
    for fault in faults:
        end_ns = math.inf if fault.end_ns is None else fault.end_ns
        facts: dict[str, Any] = {}
        for more in fault.facts:
            facts |= more or {}
        if host in facts.get("killed", ()) or host == facts.get("restarted"):
            yield fault.start_ns, end_ns + START_S * _NS
        elif (
            fault.name in _EVERYWHERE
            or host == facts.get("paused")
            or any(host in side for side in facts.get("sides", ()))
        ):
            yield fault.start_ns, end_ns
