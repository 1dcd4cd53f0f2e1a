"""The permissions that the rows of a list need, by the path of its request. Pure.

A list leaves out the rows that its caller may not read, so an empty list may say nothing about the
registry. Servers and agents mark such a response (`raftreg.http.access.unreadable`), and clients
can refuse it (`raftreg.client.access.hidden`).
"""

import re
from typing import Final, NamedTuple

#: Names a resource of the list's scope that the caller may not read, such as "service".
UNREADABLE_HEADER: Final = "X-Raftreg-Unreadable"


class Scope(NamedTuple):
    """The objects of one resource that a list is about: those with a name, or with a prefix.

    Attributes:
        is_sparse: The list is normally empty for most objects, as that of critical checks. So an
            empty one is a result for each caller who may read some of them.
    """

    resource: str
    name: str = ""
    is_prefix: bool = True
    is_sparse: bool = False


_NODES: Final = Scope("node")
#: Paths below /v1. The group is the name in the first scope.
_LISTS: Final[tuple[tuple[str, Scope, *tuple[Scope, ...]], ...]] = (
    ("kv/(.*)", Scope("key")),
    (
        "(?:health|catalog)/(?:service|connect|checks)/(.+)",
        Scope("service", is_prefix=False),
        _NODES,
    ),
    ("(?:health|catalog)/node/(.+)", Scope("node", is_prefix=False)),
    ("catalog/services", Scope("service")),
    ("catalog/nodes", _NODES),
    ("health/state/.+", Scope("node", is_sparse=True)),
    ("session/node/(.+)", Scope("session", is_prefix=False)),
    ("session/list", Scope("session", is_sparse=True)),
    ("event/list", Scope("event", is_sparse=True)),
    ("connect/intentions|config/service-intentions", Scope("intention", is_sparse=True)),
    (
        "config/service-[a-z]+|mesh/(?:rollouts|chaos)",
        Scope("service", is_sparse=True),
    ),
)
#: All of them in one pattern, which each GET request is matched with.
_PATHS: Final = re.compile(
    "|".join(f"/v1/(?:{pattern})(?P<at{at}>)" for at, (pattern, *_) in enumerate(_LISTS)), re.DOTALL
)


def scopes_of(path: str) -> tuple[Scope, ...]:
    """Return the scopes of the list at a decoded path; () for other paths."""
    found = _PATHS.fullmatch(path)
    if found is None or found.lastgroup is None:
        return ()
    _, first, *others = _LISTS[int(found.lastgroup.removeprefix("at"))]
    return (first._replace(name="".join(found.groups(""))), *others)
