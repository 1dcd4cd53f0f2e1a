"""Finds the parts of a rule that limit it in Consul Enterprise, and have no effect here. Pure.

Without them the rule would allow more than it names. Servers refuse such a rule before they propose
it, so stored ones still apply; `raftreg status` names those.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest


def refuse_ignored(limits: Iterable[str]) -> None:
    """Raise InvalidRequest for the first of the limits that another function here has found."""
    for limit in limits:
        raise InvalidRequest(
            f"{limit} has no effect in raftreg, so the rule would allow more than it names: "
            "write the rule without it, or leave the rule out"
        )


def in_fields(
    fields: Mapping[str, Any], names: Iterable[str] = ("Namespace", "Partition")
) -> Iterator[str]:
    """Describe the fields that name a namespace or partition which excludes the only one."""
    for name in names:
        if (value := fields.get(name)) and str(value).lower() not in ("default", "*"):
            yield f"{name} {quoted(str(value))}"


def in_entry(kind: str, body: Mapping[str, Any]) -> Iterator[str]:
    """Describe the ignored limits of a valid configuration entry.

    A source that only denies has none.
    """
    for source in body.get("Sources", ()) if kind == SERVICE_INTENTIONS else ():
        if source.get("Action") != "deny":
            for limit in in_fields(source):
                yield f"{limit} of the source {quoted(source.get('Name', ''))}"
