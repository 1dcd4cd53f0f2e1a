"""Shared parts of the endpoints of access control."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import wraps
from typing import Final, Literal, Unpack

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.access.table import AclTable
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import Need, Needs
from raftreg.http.error_responses import AclDisabled
from raftreg.http.operation import Details, Param, route
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.schema.bodies import convert
from raftreg.server.access.bodies import BODY_BYTES_MAX, is_uuid, not_found
from raftreg.server.handlers import Endpoints, ReadRequest

READ: Final = Need(Resource.ACL, Level.READ)
WRITE: Final = Need(Resource.ACL, Level.WRITE)
_OFF: Final = {401: "access control is disabled"}
_RENDERED_TOGETHER: Final = 500
MISSING: Final = {404: "it does not exist"}
#: Lets objects keep their ids when they are copied from another registry.
CREATES: Final = Param("cas", "create the object with the id in the path", Literal["0"])

type _Handler[E, R] = Callable[[E, web.Request], Awaitable[R]]


def acl_route[E: AclEndpoints, Response](
    *places: str, needs: Needs, **details: Unpack[Details]
) -> Callable[[_Handler[E, Response]], _Handler[E, Response]]:
    """Declare a `route` that refuses all requests while access control is off.

    The body is not read then, since it may contain a secret.
    """
    details["also"] = {**_OFF, **details.get("also", {})}

    def declare(handler: _Handler[E, Response]) -> _Handler[E, Response]:
        @route(*places, needs=needs, **details)
        @wraps(handler)
        async def checked(self: E, request: web.Request) -> Response:
            if not self.table.is_on:
                raise AclDisabled
            return await handler(self, request)

        return checked

    return declare


class AclEndpoints(Endpoints):
    """Base class of endpoints of access control."""

    @property
    def table(self) -> AclTable:
        """The present tables. Await `_read` first to see all changes that were acknowledged."""
        return self._context.machine.state.acl

    async def _read(self, request: web.Request) -> tuple[ReadRequest, int]:
        """Wait until the tables are new enough for a request. Return its read and the index."""
        reading = ReadRequest(self._context, request, cacheable=False)
        return reading, await reading.ready()

    async def _body[Body](self, request: web.Request, kind: type[Body]) -> Body:
        """Read the body of a write, and wait until the tables are up to date."""
        body = convert(kind, await json_body(request, BODY_BYTES_MAX))
        await self._read(request)
        return body

    def _now_ms(self) -> int:
        return int(self._context.clock.wall() * 1000)


async def rendered[Row, Response](
    rows: Iterable[Row], render: Callable[[Row], Response]
) -> list[Response]:
    """Render the rows of a list. Other tasks run in between: there may be 50,000 rows."""
    found = []
    for row in list(rows):
        found.append(render(row))
        if len(found) % _RENDERED_TOGETHER == 0:
            await asyncio.sleep(0)
    return found


def existing[Row](row: Row | None, kind: str, id_or_name: str) -> Row:
    """Return a row. Raises `NotFound` for None, also if it was deleted right after its write."""
    if row is None:
        raise not_found(kind, id_or_name)
    return row


def id_of(request: web.Request, kind: str) -> str:
    """Return the id in the path.

    Raises:
        InvalidRequest: There is none.
    """
    found = request.match_info["id"]
    if not found:
        raise InvalidRequest(f"Missing {kind} ID")
    return found.lower()


def creates(request: web.Request, object_id: str) -> bool:
    """Return whether a write must create its object: it has no id yet, or the query says `cas=0`.

    Raises:
        InvalidRequest: The object can't have this id, or `cas` is another number.
    """
    cas = query_of(request).get("cas", "") if object_id else ""
    if cas not in ("", "0"):
        raise InvalidRequest("the only value of cas is 0: the object must not exist")
    if cas and not is_uuid(object_id):
        raise InvalidRequest(f"{object_id[:64]!r} is not a valid UUID")
    return not object_id or cas == "0"


def check_id(given: str, path_id: str, kind: str) -> None:
    """Check the id in a body, which may be left out if it is in the path.

    Raises:
        InvalidRequest: The ids differ, or a new object has one.
    """
    given, path_id = given.lower(), path_id.lower()
    if given and not path_id:
        raise InvalidRequest(f"Cannot specify the ID when creating a new {kind.lower()}")
    if given and given != path_id:
        label = "Token Accessor" if kind == "Token" else kind
        raise InvalidRequest(f"{label} ID in URL and payload do not match")
