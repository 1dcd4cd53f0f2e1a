"""Runs checks on facts. Pure.

To add a check, write a function that takes `Facts` and yields findings, and add a `Check` to the
list of its module in `raftreg_cli.doctor.checks`.
"""

import enum
from collections.abc import Callable, Iterable, Iterator

import msgspec

from raftreg_cli.doctor.facts import Facts, Skip


class Severity(enum.Enum):
    """Severity of a finding. Only problems change the exit code."""

    PROBLEM = "problem"
    WARNING = "warning"


class Finding(msgspec.Struct, frozen=True):
    """A fault, with its consequence and its remedy: whole sentences, or "" if `what` tells it."""

    what: str
    why: str
    fix: str
    severity: Severity = Severity.PROBLEM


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
    find: Callable[[Facts], Iterator[Finding]]


class Result(msgspec.Struct, frozen=True):
    """Result of a check: findings, or the reason why it was not made, or neither (passed)."""

    check: Check
    findings: tuple[Finding, ...] = ()
    skipped: str = ""


def diagnose(facts: Facts, checks: Iterable[Check]) -> list[Result]:
    """Run the checks; those that do not apply to the host are left out."""
    results = []
    for check in checks:
        findings: list[Finding] = []
        try:
            for finding in check.find(facts):
                findings.append(finding)  # noqa: PERF402  # those before a `Skip` count
        except Skip as skip:
            if not findings:
                results += [Result(check, skipped=skip.reason)] if skip.reason else []
                continue
        results.append(Result(check, findings=tuple(findings)))
    return results
