"""Rules that would give missing permissions, as text. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final, NamedTuple

from raftreg.core.access.rights import UNNAMED, Level, Resource

_WORDS: Final = {Level.READ: "read", Level.WRITE: "write"}


class Wanted(NamedTuple):
    """A missing permission.

    Attributes:
        below: It is for all names that begin with `name`.
    """

    resource: Resource
    name: str
    below: bool
    level: Level


def rules_for(wanted: Iterable[Wanted]) -> str:
    """Return rules in HCL that give these permissions, a line for each object, sorted."""
    levels: dict[tuple[Resource, bool, str], Level] = {}
    for each in wanted:
        key = (each.resource, each.below and each.resource not in UNNAMED, each.name)
        levels[key] = max(levels.get(key, Level.READ), each.level)
    lines = []
    for (resource, below, name), level in levels.items():
        word = _WORDS[level]
        if resource in UNNAMED:
            lines.append(f'{resource.value} = "{word}"')
        elif resource is Resource.INTENTION:
            # They are part of the rule for the service, which needs a policy of its own.
            own = levels.get((Resource.SERVICE, below, name), Level.READ)
            policies = f'policy = "{_WORDS[own]}" intentions = "{word}"'
            lines.append(_block(Resource.SERVICE, name, policies, below=below))
        elif (Resource.INTENTION, below, name) not in levels or resource is not Resource.SERVICE:
            lines.append(_block(resource, name, f'policy = "{word}"', below=below))
    return "\n".join(sorted(lines))


def _block(resource: Resource, name: str, policies: str, *, below: bool) -> str:
    kind = f"{resource.value}_prefix" if below else resource.value
    return f"{kind} {json.dumps(name, ensure_ascii=False)} {{ {policies} }}"
