"""Reads the bodies of requests, for the routes of servers and agents."""

from typing import Any, Final

from aiohttp import web

from raftreg.errors import TooLarge
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.operation import AnyOf, operation_of
from raftreg.schema import json
from raftreg.schema.bodies import converted, refuse_unknown

_STRUCT_BYTES_MAX: Final = 128 * 1024


async def read_body(request: web.Request, bytes_max: int = 0, what: str = "Request body") -> bytes:
    """Read a body of limited size.

    A client can hold a body back, so the request is then authorized again. Call `authorization_of`
    after this.

    Args:
        request: The request.
        bytes_max: The limit; 0: the setting `http.body_bytes_max`, which always holds.
        what: Name of the body in the error.

    Raises:
        TooLarge: It is over the limit.
        AclNotFound, PermissionDenied: The caller may no longer do this.
    """
    is_late = not request.content.is_eof()
    bytes_max, size = bytes_max or request.client_max_size, request.content_length or 0
    if size <= bytes_max and (size := len(body := await request.read())) <= bytes_max:
        if is_late:
            WaitingCaller(request).check()
        return body
    raise TooLarge(f"{what}({size} bytes) too large, max size: {bytes_max} bytes.")


async def json_body(request: web.Request, bytes_max: int = 0, what: str = "Request body") -> Any:
    """Read and decode a JSON body, and compare it with the type that the route declares.

    An empty body is {} if the route does not require one. See `read_body` for the arguments.

    Raises:
        InvalidRequest: It is not JSON, or has an unknown field.
        TooLarge: It is over a limit.
    """
    data = await read_body(request, bytes_max, what)
    if (described := operation_of(request.match_info.handler)) is None:
        return json.loads(data)
    body = json.loads(data) if described.body_required or data.strip() else {}
    if not isinstance(described.body, AnyOf):  # `typed` refuses unknown fields of the chosen type
        refuse_unknown(described.body, body)
    return body


async def unchecked_json(request: web.Request) -> Any:
    """Read a JSON body whose parser calls `refuse_unknown`, after the check of permissions."""
    return json.loads(await read_body(request))


async def body_as[Body](request: web.Request, kind: type[Body]) -> Body:
    """Read a body as a struct, or another type of msgspec. An empty body is {}; see `json_body`."""
    is_empty = not (await read_body(request, _STRUCT_BYTES_MAX)).strip()
    return converted(kind, {} if is_empty else await json_body(request))
