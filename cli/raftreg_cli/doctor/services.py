"""`raftreg doctor --services`: findings about services, which the servers look for."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from raftreg_cli.doctor.diagnosis import Check, Finding, Result, Severity
from raftreg_cli.doctor.facts import Facts

#: Value of `--services` without a name.
ALL_SERVICES: Final = "*"

#: Kinds of findings that are not about services.
ROOT_ENDS: Final = "root-ends"
OLD_KEY: Final = "old-key"
#: Kinds of findings, each with the sentence that holds without any.
_PASSED: Final[Mapping[str, str]] = {
    "long-critical": "No instance has been critical for a week.",
    "no-checks": "All services have health checks.",
    "one-instance": "All services have several healthy instances.",
    "call-settings": "Calls to all services of the mesh have a timeout, retries and an objective.",
    "empty-schedule": "All schedules of random kills have instances.",
    ROOT_ENDS: "The root certificate of the mesh does not end soon.",
    OLD_KEY: "All keys without a TTL were written in the last 90 days.",
}


def results(found: Mapping[str, Any], *, of_all: bool) -> list[Result]:
    """Return the findings of `/v1/mesh/findings` as results of checks.

    Kinds that only a newer server knows are included.

    Args:
        found: The response.
        of_all: The servers also looked at keys and certificates, not only at one service.
    """
    by_kind: dict[str, list[Finding]] = {
        kind: [] for kind in _PASSED if of_all or kind not in (ROOT_ENDS, OLD_KEY)
    }
    for each in found["Findings"]:
        by_kind.setdefault(each["Kind"], []).append(
            Finding(each["What"], each["Why"], each["Fix"], Severity.WARNING)
        )
    return [
        Result(_check(kind), tuple(findings), found["Unknown"].get(kind, ""))
        for kind, findings in by_kind.items()
    ]


def _check(kind: str) -> Check:
    return Check(kind, _PASSED.get(kind, ""), _found_by_servers)


def _found_by_servers(facts: Facts) -> Iterator[Finding]:
    """Stand for the search, which is done already."""
    del facts
    return iter(())
