"""Forwards requests for other datacenters to an own server, apart from local requests.

That server retries at the other datacenter, so its errors and its delay are no reason to leave it.
"""

from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
from aiohttp import web

from raftreg.client.failures import ERROR_HEADER, classify
from raftreg.client.http import Response
from raftreg.client.transport.request import Request
from raftreg.client.transport.retries import Attempts
from raftreg.config import HttpLimits
from raftreg.errors import InvalidRequest, RaftregError, UnknownOutcome
from raftreg.http.datacenters import datacenter_of
from raftreg.http.error_responses import NoPathToDatacenter, TooManyWatches
from raftreg.http.middleware import route_of
from raftreg.http.params import ReadOptions
from raftreg.http.reads.delta_queries import can_follow
from raftreg.remote.forwarding.current_server import CurrentServer
from raftreg.remote.forwarding.first_attempts import ForwardingClient
from raftreg.remote.forwarding.forwarder import SESSION_PATH, WATCH_BACKOFF, Forwarder
from raftreg.schema import json

#: Added to the time limits, so that the error of the server arrives first.
MARGIN_S: Final = 2.0
_AT_ONCE_S: Final = 3.0
_WITH_DATACENTER: Final = (
    "/v1/catalog/register",
    "/v1/catalog/deregister",
    "/v1/coordinate/update",
    "/v1/query",
    SESSION_PATH,
)


class _Final(RaftregError):
    """An error response that is passed on as it is, without a retry."""

    def __init__(self, message: str, status: int, code: str) -> None:
        super().__init__(message)
        vars(self).update(http_status=status, code=code)


class DatacenterClient(ForwardingClient):
    """A client that retries only the failures of own servers; see `RegistryClient`."""

    def __init__(self, limits: HttpLimits, **options: Any) -> None:
        attempt_s = max(limits.read_timeout_s, limits.write_timeout_s) + MARGIN_S
        super().__init__(
            attempt_timeout_s=attempt_s, connections_max=0, backoff=WATCH_BACKOFF, **options
        )

    def _classify(self, status: int, body: bytes, headers: Mapping[str, str]) -> RaftregError:
        error = classify(status, body, headers)
        code = headers.get(ERROR_HEADER, error.code)
        is_final = status == 429 or code in (UnknownOutcome.code, NoPathToDatacenter.code)
        return _Final(error.message, status, code) if is_final else error

    async def _send(self, request: Request, attempts: Attempts, accept: Container[int]) -> Response:
        """Send a request. The refusal of a retry must not hide that a write may have happened.

        If a server says at once that it has no path or no copy, one other server is asked.
        """
        began_s = self.clock.monotonic()
        response = await super()._send(request, attempts, accept)
        has_no_path = response.headers.get(ERROR_HEADER) == NoPathToDatacenter.code
        if has_no_path and len(self._pool) > 1 and self.clock.monotonic() - began_s < _AT_ONCE_S:
            self.distrust(response.address)
            try:
                response = await super()._send(request, attempts, accept)
            except RaftregError as error:
                if error.may_have_taken_effect:
                    raise
        if response.status >= 400 and (earlier := attempts.final_error()).may_have_taken_effect:
            raise earlier
        return response


class DatacenterForwarder(Forwarder):
    """A `Forwarder` with its own client and limits.

    A quarter as many blocking queries may wait as for this datacenter. So may other requests.
    """

    _compares_ages = False

    def __init__(
        self,
        client: DatacenterClient,
        current: CurrentServer,
        limits: HttpLimits,
        node: str,
        default_token: Callable[[bool], str],
    ) -> None:
        limits = msgspec.structs.replace(
            limits,
            read_timeout_s=limits.read_timeout_s + MARGIN_S,
            write_timeout_s=limits.write_timeout_s + MARGIN_S,
        )
        super().__init__(client, client, current, limits, node, default_token)
        self._watches_max //= 4
        self._requests = 0

    async def forward(self, request: web.Request) -> web.StreamResponse:
        """Do as `handle`. Raises `TooManyWatches` if too many requests are in progress."""
        if (count := self._requests - self.watches) >= self._watches_max:
            raise TooManyWatches(f"{count} requests of this agent wait for other datacenters")
        self._current.steer(self._client, datacenter_of(request))
        self._requests += 1
        try:
            return await self.handle(request)
        finally:
            self._requests -= 1

    def _bound(self, session: bytes) -> bytes:
        """Refuse a session without a node: this host's name would mean another host there."""
        if super()._bound(session) != session:
            raise InvalidRequest(
                "a session in another datacenter needs Node, a host of that datacenter. "
                "Add a TTL, so that it also ends when its holder dies"
            )
        return session

    def _takes_old(self, options: ReadOptions) -> bool:
        return options.cached or super()._takes_old(options)  # as from the agent's view

    def _has_events(self, request: web.Request) -> bool:
        is_catalog = can_follow(route_of(request)) or request.path == "/v1/health/services"
        return is_catalog or super()._has_events(request)


async def datacenter_in_body(request: web.Request) -> str:
    """Return `Datacenter` of a body in which it selects the datacenter; otherwise ""."""
    if request.method in {"PUT", "POST"} and request.path.startswith(_WITH_DATACENTER):
        with suppress(InvalidRequest):  # a server reports it
            body = json.loads(await request.read())
            for name, value in body.items() if isinstance(body, dict) else ():
                if name.lower() == "datacenter" and isinstance(value, str):
                    return value
    return ""
