"""The inputs of the scenario `holds` cover all routes, and its results name the worst of them."""

import re
from random import Random
from types import SimpleNamespace

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer, make_mocked_request

from bench.holds.inputs import inputs
from bench.holds.request import Request
from bench.holds.runner import Outcome, Runner
from bench.holds.store import QUICK
from bench.scenarios.holds import summary
from raftreg.config import AgentSettings
from raftreg.runtime.clock import SystemClock
from raftreg_agent.app import AgentApp
from tests.openapi.document import application


@pytest.fixture(scope="module")
def requests() -> list[Request]:
    return [each for each in inputs(QUICK) if not each.line.startswith("DNS ")]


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


async def test_every_route_of_a_server_has_an_input(requests: list[Request]) -> None:
    """The routes for a server's own host have the handlers of an agent, which gets their inputs."""
    app = application()
    known = [each for each in requests if not each.line.endswith(("agent/none", "internal/none"))]
    assert routes_of(app) - await reached(app, known) == set()


async def test_every_route_of_an_agent_has_an_input(requests: list[Request]) -> None:
    agent = AgentApp(AgentSettings(node="n1"), SystemClock(), Random(1))
    app = agent.application
    assert routes_of(app) - await reached(app, [each for each in requests if each.agent]) == set()


def test_the_summary_names_the_worst_input_and_shows_each_route() -> None:
    rows = summary(
        "usual size",
        [
            Outcome(request=Request("GET /a?x"), status=200, leader_ms=3),
            Outcome(request=Request("GET /a?y"), status=200, leader_ms=9),
            Outcome(request=Request("GET /b?x", agent=True), status=200, agent_ms=70),
            Outcome(request=Request("PUT /c?x"), status=200, leader_ms=8, follower_ms=30),
            Outcome(request=Request("PUT /c?y"), status=500, terms=2, wrong="status 500"),
        ],
    )
    assert [(row.median, row.reached, row.note) for row in rows if row.unit != "MiB"] == [
        (70, False, "agent: GET /b?x"),
        (30, True, "PUT /c?x"),
        (2, False, "first: PUT /c?y"),
        (0, True, ""),
        (1, False, "first: PUT /c?y"),
    ]
    shown = [cells[0] for cells in rows[0].details.rows]
    assert shown == ["GET /a?y", "agent: GET /b?x", "PUT /c?x", "PUT /c?y"]


@pytest.mark.parametrize(("headers", "status"), [({"Retry-After": "0"}, 200), ({}, 429)])
async def test_only_a_refusal_for_overload_is_repeated(headers: dict, status: int) -> None:
    responses = [web.Response(status=429, headers=headers), web.Response()]

    async def answer(request: web.Request) -> web.Response:
        assert await request.read() == b"body"
        return responses.pop(0)

    app = web.Application()
    app.router.add_put("/", answer)
    async with TestServer(app) as server, ClientSession() as session:
        host = SimpleNamespace(http=f"{server.host}:{server.port}")
        cluster = SimpleNamespace(layout=SimpleNamespace(servers=[host]), host=lambda _: host)
        sent = await Runner(cluster, session, None)._send(Request("PUT /", b"body"))
    assert sent == (status, b"")
