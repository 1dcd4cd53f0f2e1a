"""Refuses a list that may be empty only because of the token. Pure."""

from typing import Final
from urllib.parse import unquote

from raftreg.client.http import FILTERED_HEADER, Response
from raftreg.errors import Forbidden
from raftreg.read_scopes import UNREADABLE_HEADER, scopes_of

_EMPTY: Final = (b"[]", b"{}", b"null")


def refuse_if_hidden(path: str, response: Response, datacenter: str = "") -> None:
    """Check the response to a read at a percent-encoded path. A list with any row passes.

    `datacenter` is that of the client: its grants may be the cause, too.

    Raises:
        Forbidden: It is empty, and the token may not read its rows, or rows were left out.
    """
    unreadable = response.headers.get(UNREADABLE_HEADER)
    if not unreadable and FILTERED_HEADER not in response.headers:
        return
    if response.status != 404 and response.body.strip() not in _EMPTY:
        return
    lacks = " or ".join(
        f"'{scope.resource}:read' on \"{scope.name}\""
        for scope in scopes_of(unquote(path))
        if (scope.resource == unreadable if unreadable else not scope.is_sparse)
    )
    if lacks and datacenter:
        raise Forbidden(
            f"Permission denied: the token lacks {lacks}, or {datacenter} does not grant that; "
            "see `raftreg datacenter update` there"
        )
    if lacks:
        raise Forbidden(f"Permission denied: the request lacks permission {lacks}")
