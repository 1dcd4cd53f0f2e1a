"""Checks that show the cluster's list of problems. Pure."""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from raftreg.problems import Problem
from raftreg.problems.json import ListedProblemJson, problem_json
from raftreg.server.cluster.problems import server_problems
from raftreg.server.datacenters.outages import outages
from raftreg_cli.doctor.facts import Facts, Process, Skip, Unknown, known

#: Codes that have a check of their own.
_CLAIMED: Final[set[str]] = set()


def listed(
    *codes: str, warning: bool = False, needs_list: bool = True
) -> Callable[[Facts], Iterator[Problem]]:
    """Return a function that yields the problems with some codes; `others` then omits these.

    Args:
        codes: The codes.
        warning: Make a warning of each problem.
        needs_list: Raise `Skip` at the end unless the list is complete. False for the rules of
            servers and datacenters, which also run here.
    """
    _CLAIMED.update(codes)

    def find(facts: Facts) -> Iterator[Problem]:
        yield from _findings((each for each in _rows(facts) if each.code in codes), warning=warning)
        if needs_list:
            _require_list(facts)

    return find


def others(facts: Facts) -> Iterator[Problem]:
    """Yield the lasting problems without a check of their own.

    They count as warnings: scripts take the exit code as a verdict on this host and the servers.
    """
    rest = (each for each in _rows(facts) if each.code not in _CLAIMED and not each.settling)
    yield from _findings(rest, warning=True)
    _require_list(facts)


def _rows(facts: Facts) -> list[ListedProblemJson]:
    """Return the list without the problems that the process in question tells itself."""
    asked = facts.process.node if isinstance(facts.process, Process) else "This host"
    if not isinstance(facts.listing, Unknown):
        return [each for each in facts.listing.problems if each.host != asked]
    servers = () if isinstance(facts.servers, Unknown) else server_problems(facts.servers, asked)
    down = () if isinstance(facts.datacenters, Unknown) else outages(facts.datacenters)
    return list(map(problem_json, (*servers, *down)))


def _require_list(facts: Facts) -> None:
    if not known(facts.listing).complete:
        raise Skip("the token may not read all problems")


def _findings(rows: Iterable[ListedProblemJson], *, warning: bool) -> Iterator[Problem]:
    for each in rows:
        is_warning, changes = warning or each.warning, tuple(each.change_lines())
        yield Problem(each.code, each.told_fact, each.remedy, is_warning, changes=changes)
