"""Runs checks on facts. Pure.

To add a check, write a function that takes `Facts` and yields problems, and add a `Check` to the
list of its module in `raftreg_cli.doctor.checks`.
"""

from collections.abc import Callable, Iterable, Iterator

import msgspec

from raftreg.problems import Problem
from raftreg_cli.doctor.facts import Facts, Skip


def finding(fact: str, why: str, remedy: str, *, warning: bool = False) -> Problem:
    """Return a problem that only a check knows. `diagnose` sets its code."""
    return Problem("", fact, remedy, warning, why=why)


class Check(msgspec.Struct, frozen=True):
    """A check.

    Attributes:
        name: Short name, which scripts can rely on.
        passed: Sentence that holds if there are no findings.
        find: Yields the findings. Raises `Skip` unless it has seen that `passed` holds, also if the
            feature in question is off.
    """

    name: str
    passed: str
    find: Callable[[Facts], Iterator[Problem]]


class Result(msgspec.Struct, frozen=True):
    """Result of a check: findings, or the reason why it was not made, or neither (passed).

    The code of each finding is the name of the check.
    """

    check: Check
    findings: tuple[Problem, ...] = ()
    skipped: str = ""


def diagnose(facts: Facts, checks: Iterable[Check]) -> list[Result]:
    """Run the checks; those that do not apply to the host are left out."""
    results = []
    for check in checks:
        findings: list[Problem] = []
        try:
            for each in check.find(facts):
                named = msgspec.structs.replace(each, code=check.name)
                findings.append(named)  # one by one, since those before a `Skip` count
        except Skip as skip:
            if not findings:
                results += [Result(check, skipped=skip.reason)] if skip.reason else []
                continue
        results.append(Result(check, findings=tuple(findings)))
    return results
