"""Types and functions that the handlers of `/v1/agent/*` share."""

from collections.abc import Awaitable, Callable

import structlog
from aiohttp import web

from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import authorization_of
from raftreg.http.ignored_input import REMARKS
from raftreg.schema import json

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

#: Number of remarks that are remembered. At this limit all are forgotten, and may be logged again.
REMARKS_MAX = 1000

log = structlog.get_logger(__name__)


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


class RemarkLog:
    """Log the warnings of `raftreg.schema.catalog.registration_warnings`, each one only once."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def add(self, request: web.Request, remarks: list[str]) -> None:
        """Add remarks to the warning of the response, and log those that were not logged before."""
        request[REMARKS] = remarks
        for remark in remarks:
            if remark in self._logged:
                continue
            if len(self._logged) >= REMARKS_MAX:
                self._logged.clear()
            self._logged.add(remark)
            log.warning("registration_remark", text=remark)
