"""`raftreg doctor --services`: findings about services, which the servers look for."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from raftreg.model import SERVER_SERVICE
from raftreg.problems import Problem
from raftreg_cli.doctor.diagnosis import Check, Result
from raftreg_cli.doctor.facts import Facts

#: Value of `--services` without a name.
ALL_SERVICES: Final = "*"

#: Kinds of findings that are not about services.
ROOT_ENDS: Final = "root-ends"
OLD_KEY: Final = "old-key"
#: Kinds of findings, each with the sentence that holds without any; {} names the services.
_PASSED: Final[Mapping[str, str]] = {
    "long-critical": "{} has no instance that has been critical for a week.",
    "no-checks": "{} has health checks.",
    "one-instance": "{} has several healthy instances.",
    "call-settings": "{} has a timeout, retries and an objective, or is not in the mesh.",
    "empty-schedule": "{} has no schedule of random kills without instances.",
    ROOT_ENDS: "The root certificate of the mesh does not end soon.",
    OLD_KEY: "All keys without a TTL were written in the last 90 days.",
}


def results(found: Mapping[str, Any], service: str, registered: Collection[str]) -> list[Result]:
    """Return the findings of `/v1/mesh/findings` as results of checks.

    Kinds that only a newer server knows are included.

    Args:
        found: The response.
        service: The service in question, or `ALL_SERVICES`: then keys and certificates, too.
        registered: Names of the services that the token may read.
    """
    of_all, unknown = service == ALL_SERVICES, dict(found["Unknown"])
    names = {name.lower() for name in registered}
    if not (names - {SERVER_SERVICE} if of_all else service.lower() in names):
        what = "no service" if of_all else f"no service {service!r}"
        reason = f"{what} is registered that the token may read"
        unknown |= dict.fromkeys(_PASSED.keys() - {ROOT_ENDS, OLD_KEY}, reason)
    by_kind: dict[str, list[Problem]] = {
        kind: [] for kind in _PASSED if of_all or kind not in (ROOT_ENDS, OLD_KEY)
    }
    for each in found["Findings"]:
        by_kind.setdefault(each["Kind"], []).append(
            Problem(each["Kind"], each["What"], each["Fix"], warning=True, why=each["Why"])
        )
    return [
        Result(
            _check(kind, "Each service" if of_all else service),
            tuple(findings),
            "" if findings else unknown.get(kind, ""),
        )
        for kind, findings in by_kind.items()
    ]


def _check(kind: str, subject: str) -> Check:
    return Check(kind, _PASSED.get(kind, "").format(subject), _found_by_servers)


def _found_by_servers(facts: Facts) -> Iterator[Problem]:
    """Stand for the search, which is done already."""
    del facts
    return iter(())
