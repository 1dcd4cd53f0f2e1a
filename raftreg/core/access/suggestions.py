"""Rules that would give missing permissions, as text. Pure."""

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from raftreg.core.access.rights import FOLDED, UNNAMED, Level, Resource
from raftreg.core.changes import fold

_WRITE: Final = "write"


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
    needs = list(wanted)
    writes = _Writes(needs)
    lines = set()
    for resource, name, below, _ in needs:
        if resource in UNNAMED:
            lines.add(f'{resource.value} = "{writes.word(resource, "", below=False)}"')
            continue
        # Intentions are part of the rule for their service, which allows reading them by default.
        kind = Resource.SERVICE if resource is Resource.INTENTION else resource
        policies = f'policy = "{writes.word(kind, name, below=below)}"'
        if (
            kind is Resource.SERVICE
            and writes.word(Resource.INTENTION, name, below=below) == _WRITE
        ):
            policies += f' intentions = "{_WRITE}"'
        lines.add(_block(kind, name, policies, below=below))
    return "\n".join(sorted(lines))


class _Writes:
    """The names and prefixes that must be writable.

    The most specific rule decides. So a rule below such a prefix must allow writing, too.
    """

    def __init__(self, needs: Iterable[Wanted]) -> None:
        self._found = {
            (resource, below and resource not in UNNAMED, _compared(resource, name))
            for resource, name, below, level in needs
            if level is Level.WRITE
        }

    def word(self, resource: Resource, name: str, *, below: bool) -> str:
        """Return the policy that the rule for a name or prefix needs: "read" or "write"."""
        name = _compared(resource, name)
        prefixes = ((resource, True, name[:end]) for end in range(len(name) + 1))
        is_written = (resource, below, name) in self._found or not self._found.isdisjoint(prefixes)
        return _WRITE if is_written else "read"


def _compared(resource: Resource, name: str) -> str:
    """Return a name in the form in which rules compare it."""
    if resource in UNNAMED:
        return ""
    return fold(name) if resource in FOLDED else name


def _block(resource: Resource, name: str, policies: str, *, below: bool) -> str:
    kind = f"{resource.value}_prefix" if below else resource.value
    return f"{kind} {msgspec.json.encode(name).decode()} {{ {policies} }}"
