"""Finds the parts of a rule that limit it in Consul Enterprise, and have no effect here. Pure.

Without them the rule would allow more than it names. Servers refuse such a rule before they propose
it, so stored ones still apply; `raftreg doctor` lists those.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from raftreg.config import hcl
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest
from raftreg.schema.fields import Fields

#: Parameters of a request that name the namespace and partition of its object.
TENANCY_PARAMETERS: Final = ("ns", "partition")
_BLOCKS: Final = frozenset({"namespace", "namespace_prefix", "partition", "partition_prefix"})
_WORDS: Final = re.compile("namespace|partition|sentinel", re.IGNORECASE)


def refuse_ignored(limits: Iterable[str]) -> None:
    """Raise InvalidRequest for the first of the limits that another function here has found."""
    for limit in limits:
        raise InvalidRequest(
            f"{limit} has no effect in raftreg, so the rule would allow more than it names: "
            "write the rule without it, or leave the rule out"
        )


def in_fields(
    fields: Mapping[str, Any] | Fields, names: Iterable[str] = ("Namespace", "Partition")
) -> Iterator[str]:
    """Describe the fields that name a namespace or partition which excludes the only one."""
    for name in names:
        if (value := fields.get(name)) and str(value).lower() not in ("default", "*"):
            yield f"{name} {quoted(str(value))}"


def in_entry(
    kind: str, body: Mapping[str, Any], query: Mapping[str, str] | None = None
) -> Iterator[str]:
    """Describe the ignored limits of a valid configuration entry, and of its request's query.

    A source that only denies has none.
    """
    for source in body.get("Sources", ()) if kind == SERVICE_INTENTIONS else ():
        if source.get("Action") != "deny":
            yield from in_fields(query or {}, TENANCY_PARAMETERS)
            for limit in in_fields(source):
                yield f"{limit} of the source {quoted(source.get('Name', ''))}"


def in_rules(text: str) -> Iterator[str]:
    """Describe the ignored limits in the valid rules of a policy."""
    if not _WORDS.search(text):  # saves reading nearly all texts twice
        return
    is_json = text.lstrip("\ufeff \t\r\n").startswith("{")
    for path, value in _leaves(hcl.loads_json(text) if is_json else hcl.loads(text)):
        if path[0] in _BLOCKS and str(value).lower() == "deny":
            yield f'"deny" within a {path[0]} block'
        elif path[0] in ("key", "key_prefix") and path[2:] == ("sentinel", "code") and value:
            yield f"the sentinel code of a {path[0]} rule"


def _leaves(value: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Iterate over the values in nested blocks, with the names above them in lower case."""
    if isinstance(value, Mapping):
        for name, inner in value.items():
            yield from _leaves(inner, (*path, name.lower()))
    elif isinstance(value, list):
        for inner in value:
            yield from _leaves(inner, path)
    else:
        yield path, value
