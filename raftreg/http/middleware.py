"""Middleware that turns errors into responses and counts requests.

There is only one, since each further middleware costs another coroutine for each request.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

import structlog
from aiohttp import web
from aiohttp.typedefs import Middleware

from raftreg.errors import Forbidden, RaftregError
from raftreg.http.access.authorizer import TOKEN_FROM_HEADER, Authorizer
from raftreg.http.access.permissions import AclNotFound, PermissionDenied, authorization_of
from raftreg.http.access.unreadable import unreadable_line
from raftreg.http.declared_input import refuse_undeclared_body, with_checked_query
from raftreg.http.error_responses import (
    INTERNAL_ERROR_TEXT,
    method_not_allowed,
    path_not_found,
    response_for,
    text_response,
)
from raftreg.http.reads.lookups import HttpLookups
from raftreg.http.reply import Reply
from raftreg.problems import work
from raftreg.runtime.tracebacks import without_frames

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

_log = structlog.get_logger(__name__)


class RequestMeter(Protocol):
    """Counts responses, and notes the services that requests look up."""

    lookups: HttpLookups

    def observe(self, route: str, method: str, status: int, seconds: float) -> None:
        """Count a response.

        Args:
            route: Path pattern (`/v1/kv/{key}`), not the path, so that there are few labels.
            method: HTTP method.
            status: HTTP status.
            seconds: Time from the parsed head to the complete response, with all waits.
        """
        ...


#: `request[UNTIMED] = True` excludes the wait of a blocking query from the latency metrics.
UNTIMED = web.RequestKey("UNTIMED", bool)
#: `request[BEGUN] = response` means that the head of this streamed response has been sent.
BEGUN = web.RequestKey("BEGUN", web.StreamResponse)


def answer_errors(
    meter: RequestMeter,
    now: Callable[[], float],
    authorizer: Authorizer | None = None,
    datacenters: Callable[[Handler, web.Request], Awaitable[web.StreamResponse]] | None = None,
) -> Middleware:
    """Make the middleware.

    Args:
        meter: Counts the responses.
        now: Returns monotonic seconds.
        authorizer: Checks what routes need; None checks nothing.
        datacenters: Takes requests for other datacenters; see `DatacenterRouter`.
    """

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        if authorizer is not None and authorizer.is_on:
            handler = partial(admitted, authorizer, handler)
        if datacenters is not None:
            handler = partial(datacenters, handler)
        return await _call(request, handler, authorizer, meter, now)

    return middleware


async def admitted(
    authorizer: Authorizer, handler: Handler, request: web.Request
) -> web.StreamResponse:
    """Call a handler if the caller has the permission that its route needs.

    If a server has refused a read by outdated tables, it decides again.
    """
    if request.match_info.http_exception is not None:
        return await handler(request)  # no route, or not with this method
    generation = authorizer.generation
    try:
        await authorizer.admit(request)
        return _marked(request, await handler(request))
    except Forbidden as error:
        if (refused := authorizer.on_refusal.get(request.path)) is not None:
            await refused(request)
        is_final = BEGUN in request or not isinstance(error, PermissionDenied)
        if is_final or not await authorizer.lagged_behind(request, generation):
            raise
    await authorizer.admit(request)
    return _marked(request, await handler(request))


def _marked(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    """Mark a list that the caller may not read, unless a server has done so for this agent."""
    if request.method == "GET" and isinstance(response, Reply):
        line = unreadable_line(authorization_of(request), request.path, request.query)
        if line not in response.head:
            response.head += line
    return response


async def _call(
    request: web.Request,
    handler: Handler,
    authorizer: Authorizer | None,
    meter: RequestMeter,
    now: Callable[[], float],
) -> web.StreamResponse:
    """Check the input, call a handler, turn errors into responses, and count the response.

    Args:
        request: The request.
        handler: The handler.
        authorizer: Tells where a refused token came from.
        meter: Counts the response.
        now: Returns monotonic seconds.
    """
    start_s = now()
    status = 499  # the client has disconnected
    try:
        request = with_checked_query(request) if request.query_string else request
        response = await (_with_body(handler, request) if request.body_exists else handler(request))
        status = response.status
    except RaftregError as error:
        response = response_for(without_frames(error), _refused_token(error, authorizer, request))
        status = response.status
    except (web.HTTPException, web.RequestPayloadError) as error:
        response = _framework_problem(request, without_frames(error))
        status = response.status
    except asyncio.CancelledError as error:
        without_frames(error)  # the task keeps it
        raise
    except ConnectionError as error:
        if BEGUN in request:
            response = request[BEGUN]
        elif request.transport is None or request.transport.is_closing():
            response = web.Response(status=status)  # no client is left to read it
        else:
            raise
        without_frames(error)
    except Exception as error:  # noqa: BLE001 - it must not end the process; logged in full
        _log.exception("request_failed", method=request.method, path=request.path)
        resource = request.match_info.route.resource
        work.note(f"The route {resource.canonical if resource else '*'}", type(error).__name__)
        response = text_response(INTERNAL_ERROR_TEXT, 500)
        status = 500
    finally:
        begun = request.pop(BEGUN, None)  # it refers to the request
        authorization_of(request).count_hidden()
        # The wait of a blocking query is no latency.
        seconds = 0.0 if UNTIMED in request else now() - start_s
        meter.observe(route := route_of(request), request.method, status, seconds)
    meter.lookups.note_request(request, route, status)
    return response if begun is None or status < 400 else _abort_response(request, begun)


async def _with_body(handler: Handler, request: web.Request) -> web.StreamResponse:
    await refuse_undeclared_body(request)
    return await handler(request)


def _refused_token(
    error: RaftregError, authorizer: Authorizer | None, request: web.Request
) -> dict[str, str]:
    """Return the header field that tells where the token of a refused request came from."""
    if authorizer is None or not isinstance(error, AclNotFound | PermissionDenied):
        return {}
    return {TOKEN_FROM_HEADER: authorizer.token_of(request).source}


def _abort_response(request: web.Request, begun: web.StreamResponse) -> web.StreamResponse:
    """Close the connection of an incomplete response.

    A client can notice the error in no other way: a second response would be read as part of the
    first one's body.
    """
    if request.transport is not None:
        request.transport.abort()
    return begun


def route_of(request: web.Request) -> str:
    """Return the path pattern of the matched route, for metrics."""
    resource = request.match_info.route.resource
    return resource.canonical if resource is not None else "unknown"


def _framework_problem(
    request: web.Request, error: web.HTTPException | web.RequestPayloadError
) -> web.StreamResponse:
    """Return aiohttp's own errors with Consul's texts."""
    if isinstance(error, web.RequestPayloadError):
        return text_response("The request body is incomplete or malformed", 400)
    if isinstance(error, web.HTTPMethodNotAllowed):
        return method_not_allowed(request.method, set(error.allowed_methods))
    if isinstance(error, web.HTTPNotFound):
        return path_not_found()
    if isinstance(error, web.HTTPRequestEntityTooLarge):
        return text_response(f"Request body too large: {error.text}", 413)
    return text_response(error.text or error.reason, error.status)
