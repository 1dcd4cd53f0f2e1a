"""Takes each request of a server to its handler, to a copy, or to another datacenter."""

from collections.abc import Awaitable

from aiohttp import web

from raftreg.core.datacenters.directory import Directory, directory_of
from raftreg.http.access.authorizer import READS_COPY
from raftreg.http.access.permissions import PermissionDenied
from raftreg.http.datacenters import DatacenterRouter
from raftreg.http.middleware import Handler, admitted, route_of
from raftreg.server.context import Context
from raftreg.server.datacenters.callers import try_to_confirm_rights
from raftreg.server.datacenters.forwarding import Forwarding
from raftreg.server.datacenters.guests import Guests
from raftreg.server.datacenters.lookups import Lookups
from raftreg.server.datacenters.protocol import FROM, is_forwarded
from raftreg.server.datacenters.remote import Remote
from raftreg.server.datacenters.remotes import Remotes


class ServerRouter:
    """The argument `datacenters` of `answer_errors`, for a server."""

    def __init__(self, context: Context, remotes: Remotes, guests: Guests) -> None:
        self._context, self._remotes, self._guests = context, remotes, guests
        self._router = DatacenterRouter(context.settings.datacenter, self._directory, self._remote)
        self._handlers: dict[Remote, tuple[Lookups, Forwarding]] = {}
        remotes.on_end = lambda remote: self._handlers.pop(remote, None)

    def __call__(self, local: Handler, request: web.Request) -> Awaitable[web.StreamResponse]:
        """Answer a request."""
        if FROM in request.query_string and FROM in request.query:
            return self._guests.handle(local, request)
        return self._router(local, request)

    def _directory(self) -> Directory:
        return directory_of(self._context.machine.state.config)

    async def _remote(self, request: web.Request, name: str, local: Handler) -> web.StreamResponse:
        context = self._context
        if (remote := await self._remotes.find(name)) is None:
            if name == self._directory().name:  # this server has learned it just now
                return await local(request)
            raise self._remotes.unknown(name)
        if not is_forwarded(request.method, route := route_of(request)):
            subject = "/".join(route.split("/")[:3])
            text = f"{subject} is not forwarded; call a server of {name}"
            raise PermissionDenied(f"Permission denied: {text}")
        if remote not in self._handlers:
            self._handlers[remote] = Lookups(remote, context), Forwarding(remote, context)
        lookups, forwarding = self._handlers[remote]
        if not lookups.answers(request):
            return await forwarding.handle(request)
        await self._remotes.copy_of(name)
        request[READS_COPY] = remote.name
        if context.authorizer.is_on:
            await try_to_confirm_rights(context, request)
            return await admitted(context.authorizer, lookups.handle, request)
        return await lookups.handle(request)
