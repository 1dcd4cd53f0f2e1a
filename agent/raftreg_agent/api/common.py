"""Types and functions that the handlers of `/v1/agent/*` share."""

from collections.abc import Awaitable, Callable

from aiohttp import web

from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import authorization_of
from raftreg.schema import json

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def json_response(
    request: web.Request, body: object, *, status: int = 200, headers: dict[str, str] | None = None
) -> web.Response:
    """Encode `body` as JSON, indented if the request has `?pretty`.

    A header tells if rows are missing that the caller may not see.
    """
    name, colon, value = authorization_of(request).head().decode("ascii").partition(": ")
    hidden = {name: value.strip()} if colon else {}
    return web.Response(
        body=json.dumps(body, pretty="pretty" in request.query),
        status=status,
        content_type="application/json",
        headers={"Vary": "Accept-Encoding"} | hidden | (headers or {}),
    )


def id_in_path(request: web.Request, what: str) -> str:
    """Return `{id}` of the route.

    Raises:
        InvalidRequest: It is empty; the error names `what`, such as "check ID".
    """
    found = request.match_info["id"]
    if not found:
        raise InvalidRequest(f"Missing {what}")
    return found
