"""The part of the cluster's list of problems that `raftreg why` prints."""

import re
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Final

from raftreg.client.api import RegistryClient
from raftreg.problems.json import ListedProblemJson, ProblemListJson
from raftreg_cli.history import reading
from raftreg_cli.status.listing import cluster_problems

#: The table of `why` has these facts already.
_OF_CHECKS: Final = ("check_critical", "check_warning")
#: Problems of a host that concern only the program or instance that they name.
_OF_PARTS: Final = ("program_failing", "address_unusable", "heartbeats_late")


async def service_problems(
    client: RegistryClient,
    whole: ProblemListJson | None,
    service: str,
    instances: Iterable[tuple[str, str]],
    related: Iterable[str],
) -> ProblemListJson | None:
    """Return the part of a list about a service and its hosts, without checks; None without one.

    The result also has those of the `related` services: its edges, or the services behind it.
    `instances` has host and id of each instance.
    """
    subject, own = f"service {service}".lower(), whole
    if whole is not None and (whole.omitted or not whole.complete):  # it may be cut
        own = await cluster_problems(client, subject)
    if whole is None or own is None:
        return None
    names = {f"service {name}".lower(): {name} for name in related}
    for host, instance in instances:
        names.setdefault(f"host {host}".lower(), {service, host}).add(instance)
    names.pop(subject, None)
    rows = [each for each in own.problems if each.subject.lower() == subject]
    rows += (each for each in whole.problems if _concerns(each, names.get(each.subject.lower())))
    kept = tuple(each for each in rows if each.code not in _OF_CHECKS)
    return ProblemListJson(whole.complete, whole.omitted, kept)


def _concerns(problem: ListedProblemJson, names: set[str] | None) -> bool:
    """Return whether a problem is about its whole subject, or about a part with such a name."""
    if not names or problem.code not in _OF_PARTS:
        return bool(names)
    word = rf"(?<![\w./-])({'|'.join(map(re.escape, names))})(?![\w/-]|\.\w)"
    return bool(re.search(word, problem.fact, re.IGNORECASE))


def doubt_of(listed: ProblemListJson | None) -> str:
    """Return the reason for which problems may be missing; "" if none is."""
    if listed is None:
        return "The list of problems is not available: it needs a leader."
    if not listed.complete:
        return "Problems may be missing: this token may not read the whole list."
    return "Problems may be missing: the cluster has too many to list." if listed.omitted else ""


def problem_lines(problems: Iterable[ListedProblemJson]) -> Iterator[str]:
    """Yield a line for each problem. Of a silent host, the table of `why` lacks only the remedy."""
    for each in problems:
        if each.code == "host_silent":
            yield f"For {each.subject}: {each.remedy}"
        else:
            # Such a remedy would lead back to this output.
            text = re.sub(r" Run `raftreg why [^`]*`\.", "", str(each))
            since = reading.shown(datetime.fromisoformat(each.since))
            yield f"{'Warning' if each.warning else 'Problem'} since {since}: {text}"
        yield from (f"  {line}" for line in each.change_lines())
