"""`why` for an edge, a service behind it, and an outside service."""

import pytest

from raftreg.problems import Problem
from raftreg.runtime.clock import SystemClock
from tests.server.access_rig import token, turn_on
from tests.server.conftest import running


@pytest.fixture
async def server():
    async with running(SystemClock()) as api:
        await api.register("h1", "web")
        yield api


async def test_a_site_is_explained_from_both_ends(server, shell):
    found = [Problem("broken", f"{n} is ill.", "", subject=f"service {n}") for n in ("edge", "web")]
    server.server.context.own_problems.add_source(lambda: found)
    listeners = [{"Port": 7, "Protocol": "tcp", "Services": [{"Name": "blog"}]}]
    entry = {"Kind": "ingress-gateway", "Name": "former", "Listeners": listeners}
    await server.json("PUT", "/v1/config", json=entry)
    for host in ("shop.example.com", "www.example.com"):
        assert (await shell.run("edge", "add", host, "web")).code == 0
    line = "At port 8480, the edge 'edge' sends shop.example.com, www.example.com to web."
    web, edge = await shell.run("why", "web"), await shell.run("why", "edge")
    assert (web.code, edge.code) == (0, 4)
    for text in (web.out, edge.err):
        assert (line in text, text.count("edge is ill"), text.count("web is ill")) == (True, 1, 1)
    assert len((await shell.row("why", "web"))["Sites"]) == 2
    assert "former" not in (await shell.run("why", "blog")).err
    await server.register("h1", "former", Service={"Kind": "ingress-gateway"})
    assert "'former' sends TCP connections to blog" in (await shell.run("why", "blog")).err


async def test_an_outside_service_has_its_url_tls_check_and_callers(server, shell):
    add = ("external", "add", "pay", "https://pay.invalid", "--allow", "web", "--no-check")
    assert (await shell.run(*add)).code == 0
    out = (await shell.run("why", "pay")).out
    assert "It is an outside service at https://pay.invalid" in out
    assert "against the system's roots.\nIt has no check.\nOnly web may call it." in out
    await shell.run("intention", "delete", "*", "pay")
    assert "Every service may call it" in (await shell.run("why", "pay")).out
    assert (await shell.row("why", "web"))["Outside"] is None
    await turn_on(server)
    secret = await token(
        server, 'service "pay" { policy = "read" } node_prefix "" { policy = "read" }'
    )
    ran = await shell.run("why", "pay", f"--token={secret}")
    assert (ran.code, "outside service at" in ran.out) == (0, False)
