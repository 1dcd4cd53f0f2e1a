"""Finds the routes of servers and agents, and the routes that requests lead to."""

import re
from random import Random

from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from bench.holds.request import Request
from raftreg.config import AgentSettings
from raftreg.runtime.clock import SystemClock
from raftreg_agent.app import AgentApp


def agent_application() -> web.Application:
    """Return the application of an agent that does not run."""
    return AgentApp(AgentSettings(node="n1"), SystemClock(), Random(1)).application


def routes_of(app: web.Application) -> set[str]:
    """Return the routes, but not those that refuse the other methods of a path."""
    named = {(route.method, route.resource.canonical) for route in app.router.routes()}
    paths = {path for method, path in named if method != "*"}
    return {
        f"{method} {path}"
        for method, path in named
        if method != "HEAD" and not (method == "*" and path in paths)
    }


async def reached(app: web.Application, requests: list[Request]) -> set[str]:
    """Return the routes that the requests lead to."""
    found = set()
    for line in {re.sub(r"\{.*?\}", "1", each.line.partition("?")[0]) for each in requests}:
        route = (await app.router.resolve(make_mocked_request(*line.split(" ", 1)))).route
        assert route.resource is not None, f"no route for {line}"
        found.add(f"{route.method} {route.resource.canonical}")
    return found
