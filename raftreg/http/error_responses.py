"""Errors as HTTP responses with plain text."""

from collections.abc import Mapping
from typing import ClassVar

from aiohttp import web

from raftreg.core.results import quoted
from raftreg.errors import RaftregError
from raftreg.http.overload.signs import RETRY_AFTER_S, Overloaded

NOT_FOUND_TEXT = "404 page not found"
INTERNAL_ERROR_TEXT = "Internal error; see the server's log"


class NoPathToDatacenter(RaftregError):
    """The request is for a datacenter that is unknown, or does not answer. It had no effect."""

    code: ClassVar[str] = "no_path_to_datacenter"
    http_status: ClassVar[int] = 500
    exit_code: ClassVar[int] = 8

    def __init__(self, name: str = "", reason: str = "") -> None:
        super().__init__("No path to datacenter" + (reason and f" {quoted(name)}: {reason}"))
        self.name = name


class OtherDatacenter(NoPathToDatacenter):
    """The body of a request names another datacenter. `DatacenterRouter` takes it there."""


class AclDisabled(RaftregError):
    """Consul's response to requests about access control while that is disabled."""

    code: ClassVar[str] = "acl_disabled"
    http_status: ClassVar[int] = 401
    exit_code: ClassVar[int] = 3

    def __init__(self, message: str = "ACL support disabled") -> None:
        super().__init__(message)


class TooManyWatches(RaftregError):
    """The limit for blocking queries is reached."""

    code: ClassVar[str] = "too_many_watches"
    http_status: ClassVar[int] = 429
    exit_code: ClassVar[int] = 6


def text_response(text: str, status: int, headers: Mapping[str, str] | None = None) -> web.Response:
    """Return a plain-text response."""
    return web.Response(text=text, status=status, content_type="text/plain", headers=headers)


def response_for(error: RaftregError, headers: Mapping[str, str] | None = None) -> web.Response:
    """Return the response for an error.

    `X-Raftreg-Error` contains the code of the error, for programs. If the outcome is unknown, the
    text says that the request may still take effect.
    """
    extra = dict(headers or {})
    extra["X-Raftreg-Error"] = error.code
    if isinstance(error, Overloaded):
        extra["Retry-After"] = str(RETRY_AFTER_S)
    return text_response(text_for_client(error), error.http_status, extra)


def text_for_client(error: RaftregError) -> str:
    """Return the text of an error for clients."""
    text = error.message
    if not error.definite and "may " not in text:
        text = f"{text}: the outcome is unknown, the write may still commit"
    return text


def method_not_allowed(method: str, allowed: set[str]) -> web.Response:
    """Return the response for a method without a route: 405, or 200 for OPTIONS, as in Consul."""
    headers = {"Allow": ",".join(sorted({"OPTIONS", *allowed}))}
    if method == "OPTIONS":
        return text_response("", 200, headers)
    return text_response(f"method {method} not allowed", 405, headers)


def path_not_found() -> web.Response:
    """Return the response for an unknown path."""
    return text_response(NOT_FOUND_TEXT, 404)
