"""Problems of the servers, their disks and their backups. Pure.

Commands run these rules themselves while no leader can, so this module imports little.
"""

import shlex
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from raftreg.core import levels
from raftreg.problems import SETTLE_S, Problem, disk_problems
from raftreg.problems.thresholds import WARNING_SHARE
from raftreg.server.cluster.members import Member, fullest_store, state

#: A sync or a round trip is slow from this time on.
SLOW_S: Final = 0.4
MISSING_REMEDY: Final = "Start the missing servers, and check the network between them."
#: A server that is only unreachable may have writes that a recovery would lose.
RECOVERY_HINT: Final = "If they can't return, read docs/operations/recovery.md."
_RECOVERY: Final = (
    "The majority has lost its data. If their old data directories are gone, stop a surviving "
    "server and run `sudo raftreg operator recover` there: see docs/operations/recovery.md."
)
#: Observation and remedy, by `Member.dial_failure`.
_OF_DIALS: Final = {
    "refused": (": {} refuses connections", "Read its log, and start it."),
    "unreachable": (": {} does not answer", "Check its host, and that this port is open."),
}


def server_problems(servers: Sequence[Member], asked: str) -> Iterator[Problem]:
    """Yield the problems of the servers, as the host `asked` sees them."""
    voters = [server for server in servers if server.voter]
    alive, needed = sum(server.alive for server in voters), len(voters) // 2 + 1
    has_leader = any(server.leader for server in servers)
    if not has_leader:
        yield _no_leader(asked, alive, voters)
    for server in servers:
        if not server.alive:
            yield _missing(server, has_leader=has_leader, is_last=server.voter and alive == needed)
        yield from _slow_parts(server)
        yield from _of_data(server)
    store = fullest_store(servers)
    if store is not None and store.share >= WARNING_SHARE:
        yield Problem(
            "store_nearly_full",
            f"The store holds {store} ({store.share:.0%}).",
            f"Writes that would exceed it are refused: {store.remedy}.",
        )
    yield from _held_level(servers)


def without_a_spare(servers: Sequence[Member]) -> Iterator[Problem]:
    """Yield a warning for two servers: nobody plans that, as one alone fails half as often."""
    if len(servers) == 2:
        yield Problem(
            "no_spare_server",
            f"Only {servers[0].name} and {servers[1].name} are members of the cluster: a third "
            "server was removed, or has not joined. If either fails, changes are refused.",
            "Add one with `raftreg invite --server`. On a removed server, `raftreg status` says "
            "how it returns.",
            warning=True,
            after_s=SETTLE_S,
        )


def _no_leader(asked: str, alive: int, voters: Sequence[Member]) -> Problem:
    needed = len(voters) // 2 + 1
    if alive >= needed:
        fact = f"{asked} knows no leader, although enough servers are alive."
        return Problem("no_leader", fact, "Ask again, or ask another server.", settles=True)
    fact = (
        f"There is no leader: changes are refused. {alive} of {len(voters)} servers "
        f"{'is' if alive == 1 else 'are'} alive, {needed} are needed."
    )
    is_lost = sum(server.alive or not server.replacement_at for server in voters) < needed
    remedy = _RECOVERY if is_lost else f"{MISSING_REMEDY} {RECOVERY_HINT}"
    return Problem("servers_missing", fact, remedy)


def _missing(server: Member, *, has_leader: bool, is_last: bool) -> Problem:
    """Describe a server that is not alive. `is_last`: the others are just a majority."""
    cause, remedy = _OF_DIALS.get(server.dial_failure, ("", "Check its log and the network."))
    fact = f"Server {server.name} is {state(server)}{cause.format(server.address)}."
    if has_leader:
        fact += " If one more server fails, changes are refused." if is_last else ""
        remove = f"`raftreg operator raft remove {shlex.quote(server.name)}`"
        remedy += f" If it will not return, run {remove}."
    elif server.replacement_at:
        fact = f"Server {server.name} was started again without its data, and can't vote."
        remedy = "Start it on its old data directory."
    return Problem("server_silent", fact, remedy, subject=f"server {server.name}", settles=True)


def _slow_parts(server: Member) -> Iterator[Problem]:
    problem = partial(Problem, subject=f"server {server.name}", settles=True)
    if server.sync_s >= SLOW_S:
        yield problem(
            "disk_slow",
            f"The disk of {server.name} is slow: a sync takes {server.sync_s:.1f} s or more.",
            "Look for other users of the disk, and for a limit on its operations.",
        )
    path, remedy = f"The path between the leader and {server.name}", "Check the network."
    if server.reached_through:
        fact = f"{path} is cut: messages go through {server.reached_through}."
        yield problem("path_cut", fact, remedy)
    elif server.alive and server.round_trip_s >= SLOW_S:
        fact = f"{path} is slow: a round trip takes {server.round_trip_s:.1f} s."
        yield problem("path_slow", fact, remedy)
    if server.hold is not None:
        remedy = "Check the network between hosts and servers, and the load of the servers."
        yield problem("expiries_held", str(server.hold), remedy, subject="")
    if server.overload:
        yield problem(
            "server_overloaded",
            f"Server {server.name} is overloaded: {server.overload}.",
            "Give it more CPU, or find the clients that keep it busy.",
        )


def _of_data(server: Member) -> Iterator[Problem]:
    subject = f"server {server.name}"
    problem = partial(Problem, subject=subject)
    for address in server.copies_at:
        yield problem(
            "server_cloned",
            f"A copy of server {server.name} runs at {address}, and is refused.",
            "Stop the copy. To make it a server of its own, move its `raft` directory away and "
            "give it another name.",
        )
    yield from disk_problems(server.name, server.disk_free, subject)
    if server.backup is not None and server.backup.problem:
        cause, _, remedy = server.backup.problem.partition(". ")
        fact = f"Backups of {server.name} fail: {cause.removesuffix('.')}."
        yield problem("backups_failing", fact, remedy, warning=True)
    if server.history_problem:
        fact = f"History of {server.name}: {server.history_problem}."
        remedy = "Check the disk and the log of that server."
        yield problem("history_failing", fact, remedy, warning=True)


def _held_level(servers: Sequence[Member]) -> Iterator[Problem]:
    holds = {each.name: each.holds_level for each in servers if each.holds_level is not None}
    if holds:
        held = min(holds.values())
        lacks = ", ".join(text for level, text in levels.FEATURES.items() if level > held)
        yield Problem(
            "feature_level_held",
            f"The feature level is held at {held} by {', '.join(sorted(holds))}. Until "
            f"it rises to {levels.NEWEST}, the cluster lacks {lacks}.",
            "Once you will not go back to the older version, remove feature_level_max there, and "
            "reload (restart, if it is a variable).",
            warning=True,
        )
