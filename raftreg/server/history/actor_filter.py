"""The filters `accessor` and `by` of the timeline. An actor that an agent reports counts too."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import reduce
from operator import or_
from typing import Final

from raftreg.core.access.host_tokens import accessors_of, person_accessor
from raftreg.core.access.records import ANONYMOUS_ID
from raftreg.core.history.origin import Actor
from raftreg.core.results import quoted
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.http.params import Query
from raftreg.server.history.endpoints import text_of
from raftreg.server.history.table import Where

_ACCESSOR: Final = re.compile(r"[0-9a-f]{8}[-0-9a-f]{0,28}|datacenter:.+")
_TEXTS_MAX: Final = 16


@dataclass(frozen=True)
class ActorFilter:
    """Conditions on the actor of a record; "" is no condition.

    Attributes:
        accessor: An accessor, or its beginning.
        by: See `Actor.holder`.
        held: Accessors of that holder by the present state, for the records of 0.5.
        unknown: A sentence about a condition that no present token meets; "" for none.
    """

    accessor: str = ""
    by: str = ""
    held: frozenset[str] = frozenset()
    unknown: str = ""

    def condition(self) -> Where:
        """Return a rough condition for SQL."""
        texts = [self.accessor] if self.accessor else [self.by, *self.held]
        if ANONYMOUS_ID.startswith(self.accessor or self.by) or len(texts) > _TEXTS_MAX:
            return Where()
        return reduce(or_, (Where("instr(body, ?)", (each.encode(),)) for each in texts))

    def selected(self, actor: Actor) -> list[str]:
        """Return the accessors of an actor, and of the one it reports, that meet the conditions."""
        own = actor.accessor or ("" if actor.cause else ANONYMOUS_ID)
        pairs = [(own, actor), *([(other.accessor, other)] if (other := actor.reported) else [])]
        return [id_ for id_, each in pairs if id_.startswith(self.accessor) and self._holds(each)]

    def _holds(self, actor: Actor) -> bool:
        if not self.by or actor.holder is not None:
            return self.by in ("", actor.holder)
        # In a record of 0.5, only its description names the holder of a deleted grant or login.
        name = re.escape(self.by)
        is_named = re.fullmatch(rf"user {name} on \S+|login \S+: {name}", actor.token)
        return actor.accessor in self.held or bool(is_named)

    def check_unique(self, actors: Iterable[Actor]) -> None:
        """Raise `InvalidRequest` if the accessor is the beginning of several among these actors."""
        if self.accessor:
            _check_unique(self.accessor, {id_ for each in actors for id_ in self.selected(each)})


def actor_filter(params: Query, state: State) -> ActorFilter:
    """Parse the filters. Raises `InvalidRequest` for a malformed or ambiguous one."""
    given, by, tokens = text_of(params, "accessor"), text_of(params, "by"), state.acl.tokens
    if "by" in params and (given or not by):
        raise InvalidRequest("Invalid by: give a name, and no accessor")
    if given:
        start = ANONYMOUS_ID if given == "anonymous" else given.lower()
        if not _ACCESSOR.fullmatch(start):
            raise InvalidRequest(f"Invalid accessor {quoted(given)}: give 8 or more of its digits")
        found = {each for each in tokens if each.startswith(start)}
        _check_unique(start, found)
        return ActorFilter(start, unknown="" if found else f"no token has the id {start}")
    if not by:
        return ActorFilter()
    held = {row.accessor for row in tokens.values() if row.origin.holder == by}
    held |= {person_accessor(id_) for id_, row in state.invitations.items() if row.user == by}
    unknown = "" if held else f"nobody with the name {quoted(by)} has a token"
    return ActorFilter(by=by, held=frozenset({*held, accessors_of(by)[0]}), unknown=unknown)


def _check_unique(start: str, accessors: set[str]) -> None:
    if len(accessors) > 1:
        raise InvalidRequest(f"Invalid accessor: the ids of several tokens begin with {start}")
