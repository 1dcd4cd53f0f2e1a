"""Output of `raftreg doctor`: findings first, then what was not checked, then what passed. Pure."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from raftreg.problems import Problem
from raftreg.wording import counted
from raftreg_cli.doctor.diagnosis import Result
from raftreg_cli.doctor.facts import Process, Unknown


def exit_code(results: Sequence[Result]) -> int:
    """Return 1 if there is a problem or nothing could be checked, else 0. Warnings do not count."""
    has_problem = any(not each.warning for each in _findings(results))
    return int(has_problem or all(each.skipped for each in results))


def lines(process: Process | Unknown, results: Sequence[Result]) -> Iterator[str]:
    """Yield the lines of the output."""
    found = sorted(_findings(results), key=lambda each: each.warning)
    yield f"{_subject(process)}{_verdict(results)}"
    for finding in found:
        yield ""
        yield f"{_severity(finding).upper()}  {finding.fact}  [{finding.code}]"
        if finding.why:
            yield f"  Why:  {finding.why}"
        if finding.remedy:
            yield f"  Fix:  {finding.remedy}"
        yield from (f"  {line}" for line in finding.changes)
    skipped: dict[str, list[str]] = {}
    for each in results:
        if each.skipped:
            skipped.setdefault(each.skipped, []).append(each.check.name)
    if skipped:
        yield ""
        yield "Not checked:"
        yield from (f"  {', '.join(names)}: {reason}" for reason, names in skipped.items())
    passed = [each for each in results if not each.findings and not each.skipped]
    if passed:
        yield ""
        yield "Passed:"
        width = max(len(each.check.name) for each in passed)
        yield from (f"  {each.check.name:<{width}}  {each.check.passed}" for each in passed)


def shape(process: Process | Unknown, results: Sequence[Result]) -> dict[str, Any]:
    """Return the diagnosis for JSON output."""
    return {
        "ok": exit_code(results) == 0,
        "node": "" if isinstance(process, Unknown) else process.node,
        "findings": [
            {
                "check": finding.code,
                "severity": _severity(finding),
                "what": finding.fact,
                "why": finding.why,
                "fix": finding.remedy,
                **({"changes": finding.changes} if finding.changes else {}),
            }
            for finding in _findings(results)
        ],
        "skipped": {each.check.name: each.skipped for each in results if each.skipped},
        "passed": [each.check.name for each in results if not each.findings and not each.skipped],
    }


def _findings(results: Sequence[Result]) -> list[Problem]:
    return [finding for each in results for finding in each.findings]


def _severity(finding: Problem) -> str:
    return "warning" if finding.warning else "problem"


def _subject(process: Process | Unknown) -> str:
    if isinstance(process, Unknown):
        return ""
    return f"{'Server' if process.is_server else 'Agent'} {process.node}: "


def _verdict(results: Sequence[Result]) -> str:
    """Return the numbers of findings ("1 problem, 2 warnings"), or of the checks that passed."""
    if counts := Counter(map(_severity, _findings(results))):
        return ", ".join(counted(count, noun) for noun, count in sorted(counts.items()))
    made = [each for each in results if not each.skipped]
    if not made:
        return "nothing could be checked."
    others = f", {len(results) - len(made)} not made" if len(made) < len(results) else ""
    return f"{counted(len(made), 'check')} passed{others}."
