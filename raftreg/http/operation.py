"""Declares routes: method, path, permission and description stand at the handler.

    @route("GET /v1/session/list", needs=BY_HANDLER, reads=True, answer=list[SessionJson])
    async def all(self, request: web.Request) -> Reply:
        '''Lists the sessions.'''

Other input than the declared one is refused (`raftreg.http.declared_input`).

The docstring is public: its first paragraph is the summary in `/v1/openapi.json` and in the
reference, and further ones are details in Markdown. Notes on the code are comments. Routes whose
paths overlap are tried in the order of their handlers.

Types are those that the code uses: the TypedDicts that handlers return (so that mypy checks them),
`Literal`s, msgspec structs, or plain `dict[str, X]`, `list[X]`, `str`, `int`, `bool`.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Final, TypedDict, Unpack

import msgspec
from aiohttp import web
from msgspec import Meta

from raftreg.http.access.permissions import UNDECLARED, Needs
from raftreg.schema.fields import Duration

_ATTRIBUTE = "__raftreg_operation__"
_PLACES = "__raftreg_places__"
_NEEDS = "__raftreg_needs__"
_SAFE = "__raftreg_safe__"

#: An index or another unsigned 64-bit number.
Unsigned = Annotated[int, Meta(ge=0, le=2**63 - 1)]


class IdJson(TypedDict):
    """The id of a new object."""

    ID: str


class Flag(msgspec.Struct, frozen=True):
    """Type of a parameter that is set if it is empty or true."""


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


DATACENTER: Final = Param("dc", "datacenter; default: this one")
FILTER: Final = Param("filter", "expression that selects rows")
#: Options of all reads of replicated data (`raftreg.http.params.read_options`).
READ_PARAMETERS: Final = (
    Param("index", "wait until the index of the result is greater than this", Unsigned),
    Param("wait", "time limit for waiting; default 5m, maximum 10m", Duration),
    Param("stale", "use the state of this server, even without a leader", Flag),
    Param("consistent", "linearizable, like the default; not together with `stale`", Flag),
    Param("cached", "the response may come from the agent's view", Flag),
    DATACENTER,
    Param("pretty", "indent the JSON", Flag),
)


class Details(TypedDict, total=False):
    """The keywords of `route`; see `Operation`."""

    about: str
    reads: bool
    query: Sequence[Param]
    body: Any
    body_required: bool
    answer: Any
    also: Mapping[int, Any]


class Operation(msgspec.Struct, frozen=True, kw_only=True):
    """Description of an endpoint.

    Attributes:
        summary: One line, no full stop: "Lists the sessions".
        needs: The permission that a request needs (`raftreg.http.access.permissions`).
        about: Details, in Markdown. A route passes them only if they are computed.
        reads: The endpoint has the options of all reads of replicated data (`index`, `wait`,
            `stale`, `consistent`, `cached`) and their response headers.
        query: Other parameters than `dc`, in the query string or (`Param.where`) in headers and
            the path. A path parameter needs no entry if its name says enough.
        body: Type of the JSON body, a `Raw`, or None for an endpoint without a body.
        body_required: A request without a body is refused.
        answer: Type of the JSON of a 200, a `Raw`, or None for an empty body; a tuple if the client
            can choose among forms.
        also: Other statuses of normal use, with a text (`{404: "no such key"}`) or the type of the
            body (`{409: TxnJson}`). Errors that any endpoint may return (400, 405, 500) need no
            entry.
    """

    summary: str
    needs: Needs
    about: str = ""
    reads: bool = False
    query: Sequence[Param] = ()
    body: Any = None
    body_required: bool = True
    answer: Any = None
    also: Mapping[int, Any] = {}


def route[Handler: Callable[..., Any]](
    *places: str, needs: Needs, head: bool = True, **details: Unpack[Details]
) -> Callable[[Handler], Handler]:
    """Declare a route of the public API, which the handler's docstring describes.

    Args:
        *places: Method and path, such as "GET /v1/session/info/{id}".
        needs: The permission that a request needs.
        head: A route of GET also serves HEAD.
        **details: Parameters, body and responses; see `Operation`.
    """

    def declare(handler: Handler) -> Handler:
        summary, *about = (" ".join(each.split()) for each in (handler.__doc__ or "").split("\n\n"))
        given: Details = {"about": "\n\n".join(about), **details}
        setattr(handler, _PLACES, (places, head))
        return describe(handler, Operation(summary=summary.removesuffix("."), needs=needs, **given))

    return declare


def internal_route[Handler: Callable[..., Any]](
    *places: str, needs: Needs, head: bool = True, safe: bool = False
) -> Callable[[Handler], Handler]:
    """Declare a route that the OpenAPI document leaves out; see `route` and `undocumented`."""

    def declare(handler: Handler) -> Handler:
        setattr(handler, _PLACES, (places, head))
        return undocumented(needs, safe=safe)(handler)

    return declare


def routes_of(*groups: object) -> list[web.RouteDef]:
    """Return the routes that the methods of these objects declare."""
    return [
        found
        for group in groups
        for name, method in vars(type(group)).items()
        if hasattr(method, _PLACES)
        for found in routes_to(getattr(group, name))
    ]


def routes_to(handler: Callable[..., Any]) -> list[web.RouteDef]:
    """Return the routes that one handler declares."""
    places, head = getattr(handler, _PLACES)
    options: dict[str, Any] = {} if head else {"allow_head": False}
    return [web.route(method, path, handler, **options) for method, path in map(str.split, places)]


def describe[Handler: Callable[..., Any]](handler: Handler, described: Operation) -> Handler:
    """Attach a description to a handler that is made in a loop, and return the handler."""
    setattr(handler, _ATTRIBUTE, described)
    return handler


def undocumented[Handler: Callable[..., Any]](
    needs: Needs, *, safe: bool = False
) -> Callable[[Handler], Handler]:
    """Declare the permission that an internal route needs. The OpenAPI document leaves it out.

    Args:
        needs: The permission.
        safe: The route only reads, whatever its method is.
    """

    def mark(handler: Handler) -> Handler:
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
