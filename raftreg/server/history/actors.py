"""Actors of commands, for the history."""

from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote

from aiohttp import web

from raftreg.caches import KIB, memo
from raftreg.core.access.principals import Principal
from raftreg.core.access.records import AclToken
from raftreg.core.history.origin import Actor, Origin, RowActors
from raftreg.http.access.permissions import authorization_of
from raftreg.http.request_origin import forwarded_of
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.node_sync import CAUSE_HEADER, NodeSyncRequest, RowCause
from raftreg.schema.config.author import AUTHOR_HEADER

_TEXT_CHARS_MAX: Final = 128
#: A sync with longer causes is recorded without them, so that its command fits the log.
_CAUSES_CHARS_MAX: Final = 64 * 1024


def by_servers(clock: Clock, cause: str) -> Origin:
    """Return the origin of a change that a leader makes now, without a request."""
    return Origin(int(clock.wall() * 1000), Actor(cause=cause))


def actor_of(request: web.Request) -> Actor:
    """Return the actor of a request."""
    return caller_actor(
        authorization_of(request).principal,
        request.remote or "",
        forwarded_of(request),
        unquote(request.headers.get(AUTHOR_HEADER, "")),
        request.headers.get(CAUSE_HEADER, ""),
    )


@memo("actors", 128 * KIB, lambda given, _: 1000 + sum(map(len, given[1:])))
def caller_actor(
    principal: Principal | None,
    address: str,
    forwarded: str = "",
    author: str = "",
    cause: str = "",
) -> Actor:
    """Return the actor for a token and a peer, with what the peer reports."""
    reported = None
    if forwarded or author or cause:
        reported = Actor(address=_text(forwarded), author=_text(author), cause=_text(cause))
    if principal is None or principal.is_anonymous:
        return Actor(address=address, reported=reported)
    token = _text(principal.description)
    return Actor(principal.accessor, token, address, reported, holder=principal.holder)


def reported_actors(sync: NodeSyncRequest, tokens: Mapping[str, AclToken]) -> RowActors:
    """Return `Origin.rows` for the causes that an agent reports; `tokens` are by accessor."""
    rows: dict[RowCause, list[str]] = {}
    chars = 0
    for key, cause in {"": RowCause(), **sync.causes}.items():
        chars += len(key) + 1 + (0 if cause in rows else 4 * _TEXT_CHARS_MAX)
        if chars > _CAUSES_CHARS_MAX:
            return ()
        rows.setdefault(cause, []).append(key)

    def actor(of: RowCause) -> Actor:
        row, node = tokens.get(of.accessor), _text(sync.node.name)
        token, holder = (_text(row.label), row.origin.holder) if row else ("", None)
        return Actor(_text(of.accessor), token, cause=_text(of.cause), node=node, holder=holder)

    return tuple((actor(cause), tuple(keys)) for cause, keys in rows.items())


def _text(text: str) -> str:
    """Shorten a text, and replace the bytes of a header that are not UTF-8."""
    return text[:_TEXT_CHARS_MAX].encode(errors="replace").decode()
