"""Runs checks on facts. Pure.

To add a check, write a function that takes `Facts` and yields findings, and add a `Check` to the
list of its module in `raftreg_cli.doctor.checks`.
"""

from __future__ import annotations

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
        find: Yields the findings. Raises `Skip` if the check can't be made.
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
        try:
            results.append(Result(check, findings=tuple(check.find(facts))))
        except Skip as skip:
            if skip.reason:
                results.append(Result(check, skipped=skip.reason))
    return results
