"""The inputs of the scenario `holds` cover all routes, and its results name the worst of them."""

from types import SimpleNamespace

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer

from bench.holds.inputs import inputs
from bench.holds.request import Request
from bench.holds.runner import Outcome, Runner
from bench.holds.store import QUICK
from bench.scenarios.holds import summary
from tests.bench.routes import agent_application, reached, routes_of
from tests.openapi.document import application


@pytest.fixture(scope="module")
def requests() -> list[Request]:
    return [each for each in inputs(QUICK) if not each.line.startswith("DNS ")]


async def test_every_route_of_a_server_has_an_input(requests: list[Request]) -> None:
    """The routes for a server's own host have the handlers of an agent, which gets their inputs."""
    app = application()
    known = [each for each in requests if not each.line.endswith(("agent/none", "internal/none"))]
    assert routes_of(app) - await reached(app, known) == set()


async def test_every_route_of_an_agent_has_an_input(requests: list[Request]) -> None:
    app = agent_application()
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
