"""Sets up the HTTP listener of `raftreg agent`, after all subjects have added their routes."""

from aiohttp import web

from raftreg.http.access.authorizer import AUTHORIZER
from raftreg.http.access.permissions import PUBLIC
from raftreg.http.error_responses import path_not_found
from raftreg.http.fastpath.listener import HttpListener, http_listener
from raftreg.http.middleware import answer_errors
from raftreg.http.operation import undocumented
from raftreg.http.ui.routes import page_routes
from raftreg.remote.view.catalog_view import CatalogView
from raftreg_agent.access.wiring import Access
from raftreg_agent.datacenters.routing import AgentRouter
from raftreg_agent.fastpath.wiring import FastPath
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import AppParts, Context


def setup(
    context: Context,
    parts: AppParts,
    view: CatalogView,
    local: LocalAgent,
    access: Access,
    router: AgentRouter,
    fast: FastPath,
) -> tuple[web.Application, HttpListener]:
    """Create the application and its listener. Requests without a route go to the servers.

    Raises:
        ConfigurationError: A certificate file can't be used.
    """
    settings, now, forwarder = context.settings, context.clock.monotonic, router.here
    app = web.Application(
        middlewares=[answer_errors(fast.meter, now, access.authorizer, router)],
        client_max_size=settings.http.body_bytes_max,
    )
    app[AUTHORIZER] = access.authorizer
    app.add_routes(parts.route_table)
    app.router.add_post("/v1/internal/acl/authorize", forwarder.handle)
    app.router.add_route("*", "/v1/internal/ui/{tail:(?s:.*)}", forwarder.handle)
    app.router.add_route("*", "/v1/agent/{tail:(?s:.*)}", _unknown)
    app.router.add_route("*", "/v1/internal/{tail:(?s:.*)}", _unknown)
    app.router.add_route("*", "/v1/{tail:(?s:.*)}", router.forward)
    app.add_routes(page_routes())
    listener = http_listener(settings, app, fast.router, fast.meter, now, fast.admission)
    local.watch.limits.sources.append(
        lambda: [listener.limits.usage(), view.hub.usage(), forwarder.usage()]
    )
    return app, listener


@undocumented(needs=PUBLIC)
async def _unknown(request: web.Request) -> web.StreamResponse:
    del request
    return path_not_found()
