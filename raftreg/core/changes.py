"""Changes made by a command: topics for watchers, rows for agents and history, rollback steps.

A topic is a pair (kind, name):

====================  ===========================================================================
("kv", key)           a key was written or deleted
("kv-tree", prefix)   all keys with a prefix were deleted
("service", name)     instances of a service, or the nodes that they run on
("checks", name)      checks that decide the health of a service's instances (own or of the node)
("connect", name)     mesh endpoints of a service (proxies, native instances), or their nodes
("connect-checks", n) checks that decide the health of those endpoints
("services", "")      the set of service names, or the tags of a service
("instances", "")     any instance of any service
("node", name or id)  a node or its instances
("nodes", "")         any node
("node-checks", name) checks of a node and of its instances
("check-state", s)    checks that have or had a status; "" for any status
("session", id)       a session was created or ended
("session-node", n)   any session of a node
("sessions", "")      any session
("config", kind)      configuration entries of a kind
("config-entry", x)   one configuration entry; x is its kind and name with a slash between
("events", "")        a user event was fired
("connect-ca", "")    the certificate authority of the mesh
("query", id)         a prepared query was written or deleted
("queries", "")       any prepared query
("coordinate", node)  the network coordinate of a node was written or deleted
("coordinates", "")   any network coordinate
("acl", "")           any row of access control
("acl-row", x)        one row; x is its kind (token, policy, role, settings), a slash, and its id
("all", "")           everything: the state was restored
====================  ===========================================================================

For a service or node name with capital letters, two topics are published: with the name as written
and in lower case (`fold`). Watchers wait for the lower case one, so they see every spelling.

Watchers wait for topics of the same kinds, or for ("kv-prefix", prefix). `WatchHub` matches
published topics with them. The functions `topics_…` in `raftreg.core.reads` return the topics of
each query.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Literal

import msgspec

from raftreg.core.view.delta import CatalogDelta
from raftreg.model import KVEntry

Topic = tuple[str, str]
Action = Literal["created", "changed", "deleted"]

ALL: Topic = ("all", "")
ACL: Topic = ("acl", "")


def fold(name: str) -> str:
    """Return the form in which names of services and nodes are compared: lower case."""
    return name.lower()


def action_of(old: object, new: object) -> Action:
    """Return what happened to a row; None stands for a missing row."""
    return "created" if old is None else "deleted" if new is None else "changed"


class Note(msgspec.Struct, frozen=True):
    """A change of which the history keeps no former row, since that may have secrets.

    Attributes:
        rows: The old and the new row, for `raftreg.core.history.row_diff`; None if missing.
        names: Names of the policies and roles that these rows link to, by id.
    """

    kind: str
    action: Action
    name: str = ""
    detail: str = ""
    service: str = ""
    rows: tuple[Any, Any] = (None, None)
    names: dict[str, str] = {}


class DeletedTree(msgspec.Struct, frozen=True):
    """The deleted keys with a prefix. Later writes do not change `entries`."""

    prefix: str
    entries: Iterable[KVEntry]


class Cause(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """The reason for a change that its actor has not asked for.

    Attributes:
        text: For every reader of the changed row.
        detailed: Replaces `text` for a reader with all `reads`, which are resources and names.
    """

    text: str
    detailed: str = ""
    reads: tuple[tuple[str, str], ...] = ()

    def leading_to(self, effect: str) -> Cause:
        """Return an effect of this cause as the cause of further changes."""
        detailed = self.detailed and f"{effect}: {self.detailed}"
        return Cause(f"{effect}: {self.text}", detailed, self.reads)


class Caused(msgspec.Struct, frozen=True):
    """Changes with a common cause, unless an inner `Caused` names another one."""

    cause: Cause
    replaced: list[Replaced]


#: A pair is the old and the new row of a key, node, instance, check or session; None if missing.
Replaced = tuple[Any, Any] | DeletedTree | Note | Caused


class Changes:
    """Collects the changes of a command while it runs.

    Args:
        reversible: Record the steps for `roll_back` (transactions).

    Attributes:
        topics: Topics to publish, in order, without duplicates.
        deltas: Written and deleted catalog rows, in order.
        replaced: Changes for the history, in order.
        undo: Steps that revert the changes, to run in reverse order; None if not reversible.
        swept: Pairs ("node" or "check", node) for which `topics` has the topics of all instances on
            the node. Further writes of the node, or of its own checks, need not add them again.
    """

    __slots__ = ("deltas", "replaced", "swept", "topics", "undo")

    def __init__(self, *, reversible: bool = False) -> None:
        self.topics: dict[Topic, None] = {}
        self.deltas: list[CatalogDelta] = []
        self.replaced: list[Replaced] = []
        self.swept: set[tuple[str, str]] = set()
        self.undo: list[Callable[[], object]] | None = [] if reversible else None

    @contextmanager
    def because(self, cause: Cause) -> Iterator[None]:
        """Give the changes in a block their cause, for the history. The state is not affected."""
        start = len(self.replaced)
        yield
        if caused := self.replaced[start:]:
            self.replaced[start:] = [Caused(cause, caused)]

    def roll_back(self) -> None:
        """Revert all changes so far and forget them.

        Raises:
            RuntimeError: The object was created without `reversible`.
        """
        if self.undo is None:
            raise RuntimeError("these changes can't be rolled back: make them reversible")
        for step in reversed(self.undo):
            step()
        self.undo.clear()
        self.topics.clear()
        self.deltas.clear()
        self.replaced.clear()
        self.swept.clear()
