"""Decides which datacenter a request is for, in front of the handlers of servers and agents."""

from collections.abc import Awaitable, Callable
from typing import Final

from aiohttp import web

from raftreg.core.changes import fold
from raftreg.core.datacenters.directory import Directory
from raftreg.http.error_responses import OtherDatacenter
from raftreg.http.middleware import Handler

#: Routes about the process that answers. They ignore `?dc=`, which clients add to all requests.
_ABOUT_THIS_HOST: Final = (
    "/v1/agent/",
    "/v1/catalog/datacenters",
    "/v1/coordinate/datacenters",
    "/v1/openapi.json",
)


class DatacenterRouter:
    """Keeps requests that name another datacenter, in `?dc=` or the body, from local handlers.

    Args:
        setting: The setting `datacenter`.
        directory: Returns the present datacenters.
        elsewhere: Answers a request for a name in lower case, which may be unknown. Its last
            argument is the local handler.
    """

    def __init__(
        self,
        setting: str,
        directory: Callable[[], Directory],
        elsewhere: Callable[[web.Request, str, Handler], Awaitable[web.StreamResponse]],
    ) -> None:
        self._setting = setting
        self._directory = directory
        self._elsewhere = elsewhere

    async def __call__(self, local: Handler, request: web.Request) -> web.StreamResponse:
        """Answer a request. `local` also checks the caller's permissions."""
        name = datacenter_of(request)
        is_other = name and not self._directory().is_own(name, self._setting)
        if is_other and _is_about_a_datacenter(request):
            return await self._elsewhere(request, fold(name), local)
        try:
            return await local(request)
        except OtherDatacenter as named:
            if name:  # the query and the body disagree
                raise
            return await self._elsewhere(request, fold(named.name), local)


def datacenter_of(request: web.Request) -> str:
    """Return the value of `?dc=`; "" without one."""
    return request.query.get("dc", "") if "dc=" in request.query_string else ""


def _is_about_a_datacenter(request: web.Request) -> bool:
    return request.match_info.http_exception is None and takes_datacenter(request.path)


def takes_datacenter(path: str) -> bool:
    """Return whether `?dc=` chooses the datacenter that answers a route."""
    return path.startswith("/v1/") and not path.startswith(_ABOUT_THIS_HOST)
