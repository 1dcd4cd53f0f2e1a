"""Every route of raftreg is compared with Consul's, or has a reason why it can't be."""

from fnmatch import fnmatchcase

from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from tests.compat.requests import Request
from tests.compat.table import CHAPTERS
from tests.openapi.document import application

#: Routes without a request in the table, with the reason.
EXCEPTIONS = {
    "* /v1/agent/mesh/*": "raftreg's own",
    "* /v1/datacenter*": "raftreg's own",
    "* /v1/drain/*": "raftreg's own",
    "* /v1/history*": "raftreg's own",
    "PUT /v1/connect/ca/trust-domain": "raftreg's own",
    "* /v1/mesh/*": "raftreg's own",
    "PUT /v1/agent/check/hold/{id}": "raftreg's own",
    "GET /v1/agent/chaos/orders": "raftreg's own",
    "GET /v1/agent/problems": "raftreg's own",
    "PUT /v1/agent/work": "raftreg's own",
    "GET /v1/problems": "raftreg's own",
    "GET /v1/status/cluster": "raftreg's own",
    "GET /v1/status/ready": "raftreg's own",
    "GET /ui*": "a web page of its own",
    "GET /v1/health/services": "raftreg's own",
    "GET /v1/internal/ui/caller": "raftreg's own",
    "PUT /v1/health/external/*": "raftreg's own",
    "GET /v1/agent/metrics/stream": "newer than Consul 1.8, and it does not end",
    "* /v1/acl/authority*": "raftreg's own",
    "* /v1/acl/denials": "raftreg's own",
    "* /v1/acl/absent-hosts*": "raftreg's own",
    "* /v1/acl/hosts/*": "raftreg's own",
    "* /v1/acl/invitations*": "raftreg's own",
    "* /v1/acl/join*": "raftreg's own",
    "POST /v1/acl/login/dry-run": "raftreg's own",
    "PUT /v1/acl/token/{id}/rotate": "raftreg's own",
    "* /v1/acl/mode": "raftreg's own",
    "GET /v1/openapi.json": "raftreg's own",
    "* /v1/internal/[!u]*": "between agents and servers",
    "POST /v3/discovery:*": "Envoy's protocol, which Consul speaks by gRPC alone",
    "PUT /v1/agent/leave": "it ends the process",
}


async def test_every_route_is_in_the_table() -> None:
    """An agent's own routes are among those of a server; it forwards all others."""
    app = application()
    app.freeze()
    mounted = {
        f"{route.method} {route.resource.canonical}"
        for route in app.router.routes()
        if route.resource and route.method not in {"HEAD", "*"}
    }
    compared = {
        f"{request.method} {await _resource(app, request)}"
        for chapter in CHAPTERS.values()
        for request in chapter
    }
    missing = mounted - compared
    unexplained = {name for name in missing if not any(fnmatchcase(name, e) for e in EXCEPTIONS)}
    assert sorted(unexplained) == []
    unused = {e for e in EXCEPTIONS if not any(fnmatchcase(name, e) for name in missing)}
    assert sorted(unused) == []


async def _resource(app: web.Application, request: Request) -> str:
    """Return the path of the route that answers a request; empty if there is none."""
    path = request.path.replace("{", "").replace("}", "")
    found = await app.router.resolve(make_mocked_request(request.method, path))
    return "" if found.http_exception else found.route.resource.canonical
