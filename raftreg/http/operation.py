"""Descriptions of endpoints, from which the OpenAPI document is made.

`raftreg.server.openapi` makes the OpenAPI 3.1 document (https://spec.openapis.org/oas/v3.1.1)
of `/v1/openapi.json` from the descriptions of all mounted routes. A test refuses a route whose
handler has none.

    @operation(
        "Lists the sessions",
        tag="session",
        reads=True,
        query=(Param("ttl-below", "only those with a shorter TTL", kind=Duration),),
        answer=list[SessionJson],
    )
    async def list(self, request: web.Request) -> Reply: ...

Types are those that the code uses: the TypedDicts that handlers return (so that mypy checks them),
`Literal`s, msgspec structs, or plain `dict[str, X]`, `list[X]`, `str`, `int`, `bool`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Annotated, Any, Final, TypedDict, TypeVar

import msgspec
from msgspec import Meta

from raftreg.http.access.permissions import UNDECLARED, Needs

_Handler = TypeVar("_Handler", bound=Callable[..., Any])
_ATTRIBUTE = "__raftreg_operation__"
_NEEDS = "__raftreg_needs__"
_SAFE = "__raftreg_safe__"

#: An index or another unsigned 64-bit number.
Unsigned = Annotated[int, Meta(ge=0, le=2**63 - 1)]


class IdJson(TypedDict):
    """The id of a new object."""

    ID: str


class Flag(msgspec.Struct, frozen=True):
    """Type of a parameter that is set by its presence, with or without a value."""


class Raw(msgspec.Struct, frozen=True):
    """A body that is not JSON.

    Attributes:
        media: Its Content-Type.
    """

    media: str = "application/octet-stream"


#: Binary data.
BYTES: Final = Raw()
#: Plain text.
PLAIN: Final = Raw("text/plain")
#: `text/event-stream`, see https://html.spec.whatwg.org/multipage/server-sent-events.html
EVENTS: Final = Raw("text/event-stream")


class AnyOf(msgspec.Struct, frozen=True):
    """JSON of one of several types. A union would not do: msgspec allows one TypedDict in a union.

    Attributes:
        kinds: The types.
    """

    kinds: tuple[Any, ...]


class Param(msgspec.Struct, frozen=True):
    """A parameter of a request.

    Attributes:
        name: Name as sent.
        about: Description: a few words, no full stop.
        kind: Type of the value; `Flag` for a parameter that is set by its presence.
        required: The request is refused without it.
        repeats: It may be given more than once.
        where: "query", "path" (only to describe more than its name) or "header".
    """

    name: str
    about: str
    kind: Any = str
    required: bool = False
    repeats: bool = False
    where: str = "query"


#: The datacenter, a parameter of all endpoints.
DATACENTER: Final = Param("dc", "datacenter; default: this one")


class Operation(msgspec.Struct, frozen=True, kw_only=True):
    """Description of an endpoint; see `operation` for the attributes."""

    summary: str
    tag: str
    needs: Needs | None = None
    about: str = ""
    reads: bool = False
    query: tuple[Param, ...] = ()
    body: Any = None
    body_required: bool = True
    answer: Any = None
    also: Mapping[int, Any] = {}


def operation(  # noqa: PLR0913 - keywords that read as one description
    summary: str,
    *,
    tag: str,
    needs: Needs | None = None,
    about: str = "",
    reads: bool = False,
    query: tuple[Param, ...] = (),
    body: Any = None,
    body_required: bool = True,
    answer: Any = None,
    also: Mapping[int, Any] | None = None,
) -> Callable[[_Handler], _Handler]:
    """Attach a description to a handler.

    Args:
        summary: One line, no full stop: "Lists the sessions".
        tag: First part of the path (`kv`, `catalog`, `health`).
        needs: The permission that a request needs (`raftreg.http.access.permissions`).
        about: Details, in Markdown.
        reads: The endpoint has the options of all reads of replicated data (`index`, `wait`,
            `stale`, `consistent`, `cached`, `dc`, `filter`) and their response headers.
        query: Other parameters, in the query string or (`Param.where`) in headers and the path. A
            path parameter needs no entry if its name says enough.
        body: Type of the JSON body, a `Raw`, or None for an endpoint without a body.
        body_required: A request without a body is refused.
        answer: Type of the JSON of a 200, a `Raw`, or None for an empty body; a tuple if the client
            can choose among forms.
        also: Other statuses of normal use, with a text (`{404: "no such key"}`) or the type of the
            body (`{409: TxnJson}`). Errors that any endpoint may return (400, 405, 500) need no
            entry.
    """
    described = Operation(
        summary=summary,
        tag=tag,
        needs=needs,
        about=about,
        reads=reads,
        query=query,
        body=body,
        body_required=body_required,
        answer=answer,
        also=also or {},
    )

    return lambda handler: describe(handler, described)


def describe(handler: _Handler, described: Operation) -> _Handler:
    """Attach a description to a handler that is made in a loop, and return the handler."""
    setattr(handler, _ATTRIBUTE, described)
    return handler


def undocumented(needs: Needs, *, safe: bool = False) -> Callable[[_Handler], _Handler]:
    """Declare the permission that an internal route needs. The OpenAPI document leaves it out.

    Args:
        needs: The permission.
        safe: The route only reads, whatever its method is.
    """

    def mark(handler: _Handler) -> _Handler:
        setattr(handler, _NEEDS, needs)
        setattr(handler, _SAFE, safe)
        return handler

    return mark


def needs_of(handler: Callable[..., Any]) -> Needs:
    """Return the permission that a route needs; `UNDECLARED` if it does not say."""
    described = operation_of(handler)
    needs: Needs | None = getattr(handler, _NEEDS, None) if described is None else described.needs
    return needs or UNDECLARED


def is_safe(handler: Callable[..., Any]) -> bool:
    """Return whether a route is declared as `safe`."""
    return getattr(handler, _SAFE, False)


def operation_of(handler: Callable[..., Any]) -> Operation | None:
    """Return the description of a handler, or None."""
    found = getattr(handler, _ATTRIBUTE, None)
    return found if isinstance(found, Operation) else None
