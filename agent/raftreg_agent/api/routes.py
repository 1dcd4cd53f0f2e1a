"""Routes of `/v1/agent/*` and of Envoy's discovery."""

from collections.abc import Awaitable, Callable
from functools import cache

from aiohttp import web

from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_table import ConfigTable
from raftreg.http.access.permissions import BY_HANDLER, PUBLIC
from raftreg.http.error_responses import method_not_allowed
from raftreg.http.operation import routes_of, undocumented
from raftreg.runtime.late_imports import late_import
from raftreg_agent.api.administration import Administration
from raftreg_agent.api.chaos import ChaosRoutes
from raftreg_agent.api.common import Handler
from raftreg_agent.api.health import HealthRoutes
from raftreg_agent.api.identity import IdentityRoutes
from raftreg_agent.api.identity_json import Stats
from raftreg_agent.api.problems import ProblemRoutes
from raftreg_agent.api.work import WorkRoutes
from raftreg_agent.checks.routes import CheckRoutes
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.ca_routes import ConnectRoutes
from raftreg_agent.mesh.config_service import ProxyConfigService
from raftreg_agent.mesh.proxy_metrics import ProxyMetrics
from raftreg_agent.mesh.routes import MeshRoutes
from raftreg_agent.registration.routes import ServiceRoutes


def agent_routes(
    local: LocalAgent,
    catalog: Callable[[], Catalog],
    *,
    stats: Callable[[], Stats] | None = None,
    watches_max: int = 10_000,
    join: Callable[[str], Awaitable[None]] | None = None,
    proxy_configs: ProxyConfigService | None = None,
) -> list[web.RouteDef]:
    """Build the routes of an agent, for its own web application or for that of a server.

    Args:
        local: The agent.
        catalog: Returns the catalog, for other hosts than this one.
        stats: Returns further groups of `Stats` in `/v1/agent/self`.
        watches_max: Number of requests that may wait for a change of a local service at once.
        join: Adds the address of a server; None on a server, which refuses `/v1/agent/join`.
        proxy_configs: Builds the configurations of proxies; None leaves the routes for proxies out.
    """
    entries = ConfigTable if proxy_configs is None else proxy_configs.registry.entries
    groups: list[object] = [
        IdentityRoutes(local, catalog, stats or dict),
        CheckRoutes(local),
        ServiceRoutes(local, watches_max),
        HealthRoutes(local),
        ProblemRoutes(local),
        WorkRoutes(local),
        ChaosRoutes(local),
        Administration(local, catalog, join),
        ConnectRoutes(local.certificates, local.client, entries),
    ]
    if proxy_configs is not None:
        metrics = ProxyMetrics(proxy_configs.proxies, local.node.address)
        groups.append(MeshRoutes(proxy_configs, local.reports, metrics))
    routes = [each for route in routes_of(*groups) for each in (route, _other_methods(route))]
    if proxy_configs is not None:
        routes += _envoy_routes(proxy_configs, local)
    return routes


def _envoy_routes(configs: ProxyConfigService, local: LocalAgent) -> list[web.RouteDef]:
    """Build a route for each kind of xDS resources. The first request loads their code."""

    @cache
    def handler() -> Handler:
        with late_import("the code for Envoy"):
            from raftreg_agent.mesh.xds.routes import discovery_handler  # noqa: PLC0415
        return discovery_handler(configs, local)

    @undocumented(BY_HANDLER)
    async def discover(request: web.Request) -> web.StreamResponse:
        return await handler()(request)

    kinds = "clusters", "endpoints", "listeners", "routes", "secrets"
    return [web.post(f"/v3/discovery:{kind}", discover) for kind in kinds]


def _other_methods(route: web.RouteDef) -> web.RouteDef:
    """Return a route that answers all other methods with 405, before a catch-all route does."""
    allowed = {"GET", "HEAD"} if route.method == "GET" else {route.method}

    @undocumented(needs=PUBLIC)
    async def refuse(request: web.Request) -> web.StreamResponse:
        return method_not_allowed(request.method, allowed)

    return web.route("*", route.path, refuse)
