"""Origin of a request: agent, address and author, and the permission to see them."""

import re
from collections.abc import Mapping
from typing import cast
from urllib.parse import unquote

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.config.entry_history import Stamp
from raftreg.core.history.origin import Actor
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import Authorization, authorization_of
from raftreg.http.operation import Param
from raftreg.http.reply import AGENT_HEADER
from raftreg.schema.config.author import (
    AUTHOR_CHARS_MAX,
    AUTHOR_HEADER,
    MESSAGE_CHARS_MAX,
    MESSAGE_HEADER,
)

FORWARDED_HEADER = "X-Forwarded-For"
ADDRESS_CHARS_MAX = 64
#: Parameters of endpoints that change configuration.
STAMP = (
    Param(AUTHOR_HEADER, "author, for the history; percent-encoded", where="header"),
    Param(MESSAGE_HEADER, "reason, for the history; percent-encoded", where="header"),
)
HIDDEN = "<hidden>"
#: The part of a field that names an actor. The authors of the servers' own changes are causes.
_ACTORS = {
    "Author": re.compile(r"(?s)\A(?!(rollout \d+|schedule|first entries)\Z).+"),
    "Address": re.compile(r"(?s).+"),
    "Reason": re.compile(r"(?s)(?<=\Astopped by ).+"),
}


def agent_of(request: web.BaseRequest) -> str:
    """Return the node of the agent that forwarded a request; "" if no agent did."""
    return unquote(request.headers.get(AGENT_HEADER, ""))


def address_of(request: web.BaseRequest) -> str:
    """Return the address to sort by distance. `X-Forwarded-For` takes precedence, as in Consul."""
    return first_address(request.headers.get(FORWARDED_HEADER, "")) or request.remote or ""


def forwarded_of(request: web.BaseRequest) -> str:
    """Return the address of the client that an agent reports; "" for a direct request.

    Any caller can pose as an agent, so this address never replaces that of the peer in a record.
    """
    is_of_agent = AGENT_HEADER in request.headers
    return first_address(request.headers.get(FORWARDED_HEADER, "")) if is_of_agent else ""


def recorded_address(request: web.BaseRequest) -> str:
    """Return the address of the peer for a record or a log, with another one that it reports."""
    peer, reported = request.remote or "", forwarded_of(request)[:ADDRESS_CHARS_MAX]
    return peer if reported in ("", peer) else f"{peer} (reported: {reported})"


def first_address(forwarded: str) -> str:
    """Return the client's address in a value of `X-Forwarded-For`."""
    return forwarded.partition(",")[0].strip()


def stamp_of(request: web.Request, now_s: float) -> Stamp:
    """Return the author, reason, address and time of a configuration change, for the history.

    Args:
        request: The request. Its token is the author, and the name in its headers is added as a
            claim. While access control is off, that name is the author.
        now_s: Time in seconds since the Unix epoch.

    Raises:
        InvalidRequest: A text is too long.
    """
    token, claim = _token_name(request), _text(request, AUTHOR_HEADER, AUTHOR_CHARS_MAX)
    return Stamp(
        author=f"{token} (reported: {claim})" if token and claim else token or claim,
        message=_text(request, MESSAGE_HEADER, MESSAGE_CHARS_MAX),
        address=recorded_address(request),
        written_ms=int(now_s * 1000),
    )


def sees_actors(access: Authorization) -> bool:
    """Return whether a caller may learn who made a change, which needs `acl` read."""
    return access.rights.allows(Resource.ACL, "", Level.READ)


def with_shown_actor[Row: Mapping[str, object]](access: Authorization, row: Row) -> Row:
    """Return the JSON of a change, with `HIDDEN` for an actor that the caller may not see."""
    if sees_actors(access):
        return row
    hidden = {
        name: part.sub(HIDDEN, str(row[name])) for name, part in _ACTORS.items() if name in row
    }
    return cast("Row", {**row, **hidden})


def _token_name(request: web.Request) -> str:
    """Return the name of a request's token as in the timeline; "" while access control is off."""
    if (token := authorization_of(request).principal) is None or token.is_anonymous:
        return "anonymous" if token else ""
    return Actor(token.accessor, token.description[:AUTHOR_CHARS_MAX], holder=token.holder).name


def _text(request: web.BaseRequest, header: str, chars_max: int) -> str:
    """Return a percent-encoded text in a header field; "" without it. A long one is refused."""
    text = unquote(request.headers.get(header, "")).strip()
    if len(text) > chars_max:
        raise InvalidRequest(f"{header} is longer than {chars_max} characters")
    return text
