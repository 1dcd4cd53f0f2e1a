"""Output of `raftreg status`: the problems, then one line for each part. Pure."""

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any, Final

import msgspec

from raftreg.problems import CLOCK_OFF_S, clock_offset_text
from raftreg.problems.json import ListedProblemJson, ProblemJson
from raftreg.server.cluster.members import newest_backup, state
from raftreg.wording import counted, duration_text
from raftreg_cli.datacenters.text import summary
from raftreg_cli.status import hosts
from raftreg_cli.status.observation import Observation
from raftreg_cli.status.problems import exit_code, problems, rows, warnings

PROBLEMS_MAX: Final = 15
_LABEL_CHARS: Final = 10


def lines(seen: Observation) -> Iterator[str]:
    """Yield the lines of the whole output."""
    found = [each for each in rows(seen) if not each.warning]
    yield _verdict(seen, found)
    yield from (f"  {text}" for text in _first(found, "- "))
    yield ""
    yield _line("Leader", seen.leader or "none")
    if seen.failure_code:
        yield _line("Unknown", "all else, since the token can't be checked or lacks agent:read")
    else:
        yield from _parts(seen)
    yield _line("Asked", ", ".join(_asked(seen)))


def _verdict(seen: Observation, found: Sequence[ListedProblemJson]) -> str:
    if found and all(each.settling for each in found):
        return "Not settled yet, as during a restart or a deployment:"
    if found:
        return f"{counted(len(found), 'problem')}:"
    warned = f", {counted(count, 'warning')}" if (count := len(warnings(seen))) else ""
    if _unseen(seen):
        return f"No problem found{warned}, but not all could be checked."
    return f"No problem{warned}." if warned else "All is well."


def _unseen(seen: Observation) -> list[str]:
    """Return the text about problems that the list could lack; none if it has all."""
    if seen.listing is None:
        return []
    if not seen.listing.complete:
        return ["problems of the servers, hosts and services that this token may not read"]
    omitted = seen.listing.omitted
    return [f"{omitted} more problems or warnings, beyond the list's length"] if omitted else []


def _hidden(seen: Observation) -> Iterator[str]:
    """Yield the parts that are left out, with the permission that each needs."""
    if seen.hides_servers:
        yield "the servers: needs operator:read"
    if seen.hides_host:
        yield f"the version of {seen.asked}, and details of its problems: needs agent:read"


def _first(found: Sequence[ListedProblemJson], mark: str = "") -> Iterator[str]:
    """Yield the texts of the first problems. A frequent code hides no other one."""
    counts, turns = Counter[str](), []
    for at, each in enumerate(found):
        counts[each.code] += 1
        turns.append((counts[each.code], at))
    for at in sorted(at for _, at in sorted(turns)[:PROBLEMS_MAX]):
        each, since = found[at], ""
        if each.since:
            since = f" since {datetime.fromisoformat(each.since).astimezone():%b %d %H:%M}"
        yield f"{mark}{each} [{each.code}{since}]"
        yield from (f"    {line}" for line in each.change_lines())
    if len(found) > PROBLEMS_MAX:
        yield f"{mark}… and {len(found) - PROBLEMS_MAX} more; `raftreg status --json` lists them"


def _parts(seen: Observation) -> Iterator[str]:
    """Yield the lines about servers, hosts and services."""
    if seen.servers:
        alive = sum(server.alive for server in seen.servers)
        yield _line("Servers", f"{alive} of {len(seen.servers)} alive")
    width = max((len(server.name) for server in seen.servers), default=0)
    for server in seen.servers:
        yield _line("", f"{server.name:<{width}}  {state(server)}")
    if seen.is_current:
        yield _line("Hosts", hosts.summary(seen))
        yield _line("Services", str(seen.services))
    else:
        for label, count in (("Hosts", seen.hosts), ("Services", seen.services)):
            yield _line(label, f"unknown; {count} in old data" if count else "unknown")
    for label, texts in (
        ("Backup", _backup(seen)),
        ("History", [seen.history_text] if seen.history_text else []),
        ("Registrar", [_registrar(*each) for each in seen.registrars.items()]),
        ("Joined", [summary(other) for other in seen.datacenters]),
        ("Warnings", _first([each for each in rows(seen) if each.warning])),
        ("Paused", hosts.paused(seen)[:PROBLEMS_MAX]),
        ("Unknown", [*_unseen(seen), *_hidden(seen)]),
    ):
        for number, text in enumerate(texts):
            yield _line("" if number else label, text)


def _backup(seen: Observation) -> list[str]:
    """Return the text about the newest backup; none if no server has scheduled backups."""
    if newest := newest_backup(seen.servers):
        return [f"{duration_text(newest[0])} old, on {newest[1]}"]
    return ["none yet"] if any(server.backup is not None for server in seen.servers) else []


def _registrar(node: str, age_s: float | None) -> str:
    when = "at an unknown time" if age_s is None else f"{duration_text(round(age_s))} ago"
    return f"{node}, compared {when}"


def _asked(seen: Observation) -> Iterator[str]:
    """Yield the facts about the host that answered, as far as they are known."""
    yield f"{seen.asked} ({'server' if seen.is_server else 'agent'})"
    if seen.version:
        yield f"raftreg {seen.version}"
    if seen.disk_free is not None:
        yield f"disk {seen.disk_free:.0%} free"
    if seen.clock_ahead_s is not None:
        right = abs(seen.clock_ahead_s) <= CLOCK_OFF_S
        yield (
            "clock right"
            if right
            else f"clock {clock_offset_text(seen.clock_ahead_s)} {seen.clock_of}"
        )


def _line(label: str, text: str) -> str:
    return f"{label:<{_LABEL_CHARS}}{text}"


def shape(seen: Observation) -> dict[str, Any]:
    """Return the state for JSON output."""
    newest = newest_backup(seen.servers)
    return {
        "ok": exit_code(seen) == 0,
        "problems": problems(seen),
        "warnings": warnings(seen),
        "list": [
            msgspec.structs.asdict(each) | {"changes": [*map(msgspec.structs.asdict, each.changes)]}
            for each in rows(seen)
        ],
        "complete": seen.listing is not None and seen.listing.complete,
        "host_problems": [
            msgspec.structs.asdict(ProblemJson.of(each)) for each in seen.own_problems
        ],
        "leader": seen.leader,
        "servers": msgspec.to_builtins(list(seen.servers)),
        "hosts": hosts.shape(seen),
        "services": seen.services,
        "backup_age_s": None if newest is None else newest[0],
        "history": msgspec.to_builtins(seen.history),
        "checks": [msgspec.structs.asdict(check) for check in seen.checks],
        "maintenance": seen.maintenance,
        "registrar_ages_s": seen.registrars,
        **({"datacenters": msgspec.to_builtins(seen.datacenters)} if seen.datacenters else {}),
        "age_s": seen.age_s,
        "current": seen.is_current and not seen.failure_code,
        "asked": {
            "name": seen.asked,
            "server": seen.is_server,
            "version": seen.version,
            "disk_free": seen.disk_free,
            "clock_ahead_s": seen.clock_ahead_s,
        },
    }
