"""Reads the bodies of requests, for the routes of servers and agents."""

from typing import Any, Final

from aiohttp import web

from raftreg.errors import TooLarge
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.operation import operation_of
from raftreg.schema import json
from raftreg.schema.bodies import Rules, convert

_SHORT_BYTES_MAX: Final = 128 * 1024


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
    """Read and decode a JSON body, which the handler then passes to `convert`.

    An empty body is {} if the route does not require one. See `read_body` for the arguments.

    Raises:
        InvalidRequest: It is not JSON.
        TooLarge: It is over a limit.
    """
    data = await read_body(request, bytes_max, what)
    described = operation_of(request.match_info.handler)
    is_required = described is None or described.body_required
    return json.loads(data) if is_required or data.strip() else {}


async def body_as[Body](request: web.Request, kind: type[Body]) -> Body:
    """Read a short body, and convert it to a type. An empty body is {}.

    An internal route ignores unknown fields: during an upgrade the sender may be newer.

    Raises:
        InvalidRequest: It is not JSON, or does not fit the type.
        TooLarge: It is over a limit.
    """
    data = await read_body(request, _SHORT_BYTES_MAX)
    rules = Rules.REQUEST if operation_of(request.match_info.handler) else Rules.PARTIAL
    return convert(kind, json.loads(data) if data.strip() else {}, rules)
