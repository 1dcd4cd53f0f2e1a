"""The history through an agent: the causes that it reports, and the reads that it forwards."""

import asyncio
import re
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from raftreg.client import RegistryClient
from raftreg.config import HttpLimits
from raftreg.config.acl import AccessSettings, AclTokens
from raftreg.core.access.records import MANAGEMENT_ID
from raftreg.core.commands import Deregister
from raftreg.model import Status
from raftreg.runtime.clock import ManualClock
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import Mood, Server, running, servers, settings_for
from tests.server.access_rig import MANAGEMENT, by, put_token, turn_on
from tests.support.waiting import eventually

PAST = "health/service/web?at=1"


async def reported(session: aiohttp.ClientSession, address: str, since: int, query: str) -> Any:
    """Wait for a change after an index. Return the accessors or causes that the agent reported."""
    url = f"http://{address}/v1/history?since={since}&index={since}&{query}"
    async with asyncio.timeout(60):
        while True:
            async with session.get(url, **by(MANAGEMENT)) as answer:
                assert answer.status in (200, 429), await answer.text()
                if answer.ok and (changes := (await answer.json())["Changes"]):
                    actors = (change["By"]["Reported"] for change in changes)
                    return {each["Accessor"] or each["Cause"] for each in actors if each} - {""}


@pytest.mark.parametrize("at", ["fast path", "agent", "server"])
async def test_requests_name_their_token(
    session: aiohttp.ClientSession, tmp_path: Path, at: str
) -> None:
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
    http = HttpLimits(fast_path=at == "fast path")
    async with registry(history_dir=tmp_path) as found:
        await turn_on(found)
        accessor = await put_token(found, "deploy", [MANAGEMENT_ID])
        async with running(agent_of(found, acl=acl, http=http)) as app:
            await eventually(lambda: found.status("n1") and app.view.ready.is_set())
            address = found.address if at == "server" else app.http_address
            for path, body in {
                "service/register": {"Name": "web"},
                "check/register": {"Name": "ttl", "ServiceID": "web", "TTL": "1h"},
                "check/pass/ttl": None,
                "check/update/ttl": {"Status": "critical"},
                "service/maintenance/web?enable=true": None,
                "service/maintenance/web?enable=false": None,
                "maintenance?enable=true": None,
                "maintenance?enable=false": None,
                "check/deregister/ttl": None,
                "service/deregister/web": None,
            }.items():
                index, url = found.machine.state.index, f"http://{address}/v1/agent/{path}"
                async with session.put(url, json=body, **by("deploy")) as answer:
                    assert answer.ok
                assert await reported(session, address, index, "service=web") == {accessor}, path


async def test_the_agent_names_its_own_causes(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    (tmp_path / "web.json").write_text('{"service": {"name": "web"}}')
    async with registry(history_dir=tmp_path / "history") as found:
        state = found.machine.state

        async def causes(index: int) -> Any:
            return await reported(session, found.address, index, "node=n1")

        index = state.index
        async with running(agent_of(found, config_dir=str(tmp_path)), leave=True) as app:
            assert await causes(index) == {"definition file"}
            await eventually(lambda: found.status("n1") is Status.PASSING)
            removal = await found.server.write(Deregister(node="n1", service_id="web"))
            assert await causes(removal.index) == {"anti-entropy"}
            index = state.index
            async with session.put(f"http://{app.http_address}/v1/agent/maintenance?enable=true"):
                assert await causes(index) == {"request"}
            index = state.index
        assert await causes(index) == {"shutdown"}


async def test_a_removal_after_a_timeout_names_the_check(tmp_path: Path) -> None:
    clock = ManualClock()
    check = {"Name": "db", "CheckID": "db", "TTL": "1h", "DeregisterCriticalServiceAfter": "1m"}
    async with (
        registry(history_dir=tmp_path) as found,
        running(agent_of(found), clock=clock) as app,
        RegistryClient(app.http_address, timeout_s=60) as client,
    ):
        catalog = found.machine.state.catalog
        await client.agent.register_service({"Name": "web", "Check": check | {"Status": "passing"}})
        await client.request("PUT", "/v1/agent/check/fail/db", params={"note": "no database"})
        await eventually(lambda: (row := catalog.check("n1", "db")) and row.output)
        clock.advance(61)
        await app.local.host.clean_up()
        await eventually(lambda: not catalog.service("n1", "web"))
        while (why := await client.history.why("web")).problem:
            assert "retry later" in why.problem
    cause = 'DeregisterCriticalServiceAfter passed: check "db" failed: no database'
    assert why.instances[0].reasons[0].cause == cause


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("status", [200, 410, 429])
async def test_only_servers_answer_for_the_past(
    session: aiohttp.ClientSession, monkeypatch: pytest.MonkeyPatch, status: int
) -> None:
    """Their status and headers are passed on. The view is no fallback."""
    treat = Server._treat

    @web.middleware
    async def past(server: Server, request: web.Request, handler: Any) -> web.StreamResponse:
        if server.mood is Mood.KIND and ("at" in request.query or "history" in request.path):
            return web.Response(status=status, headers={"X-Raftreg-History-Index": "1"})
        return await treat(server, request, handler)

    monkeypatch.setattr(Server, "_treat", past)
    async with servers() as (server,), running(settings_for(server)) as app:
        await app.view.ready.wait()
        base = f"http://{app.http_address}/v1/"
        reads = (PAST, f"{PAST}&stale", f"{PAST}&cached", "kv/a?at=1", "kv/?recurse&at=1")
        for target in (*reads, "history?index=1", "history/why/web"):
            for accept in ("*/*", "text/event-stream"):
                async with session.get(base + target, headers={"Accept": accept}) as answer:
                    assert answer.status == status, target
                    assert answer.headers["X-Raftreg-History-Index"] == "1"
        server.mood = Mood.LEADERLESS
        headers = {"Cache-Control": "stale-if-error=600"}
        async with session.get(f"{base}{PAST}&cached", headers=headers) as answer:
            assert answer.status == 500


@pytest.mark.parametrize("via", ["server", "agent"])
async def test_no_route_ignores_a_moment(
    session: aiohttp.ClientSession, tmp_path: Path, via: str
) -> None:
    """Both processes have their fast path. No index is as high as this one."""
    async with registry(history_dir=tmp_path) as found, running(agent_of(found)) as app:
        await app.view.ready.wait()
        base = f"http://{found.address if via == 'server' else app.http_address}"
        async with session.get(f"{base}/v1/openapi.json") as answer:
            paths = (await answer.json())["paths"]
        if via == "agent":
            del paths["/v1/internal/ping"]  # only servers have it
        for path, methods in paths.items():
            for method, described in methods.items():
                has_past = any(each.get("name") == "at" for each in described.get("parameters", ()))
                target = base + re.sub(r"{.*?}", "web", path.replace("{verb}", "pass"))
                for query in ("at=999999", "stale&at=999999"):
                    async with session.request(method, f"{target}?{query}") as answer:
                        assert answer.status == 400, (method, path)
                        assert ("no index" if has_past else '"at"') in await answer.text(), path


@pytest.mark.parametrize("fast_path", [True, False])
async def test_a_caller_cannot_choose_its_address(tmp_path: Path, fast_path: bool) -> None:
    forged, entry = {"X-Forwarded-For": "192.0.2.9"}, {"Kind": "service-defaults", "Name": "web"}
    connector = aiohttp.TCPConnector(local_addr=("127.0.0.9", 0))
    async with (
        registry(history_dir=tmp_path) as found,
        running(agent_of(found, http=HttpLimits(fast_path=fast_path))) as app,
        aiohttp.ClientSession(connector=connector, headers=forged) as session,
    ):
        for address, expected, by_agent in (
            (app.http_address, "127.0.0.1 (reported: 127.0.0.9)", True),
            (found.address, "127.0.0.9", False),
        ):
            url, name = f"http://{address}/v1", f"web-{by_agent:d}"
            async with session.put(f"{url}/kv/{name}") as answer:
                assert answer.ok
            async with session.put(f"{url}/config", json=entry | {"Name": name}) as answer:
                assert answer.ok
            async with session.get(f"{url}/mesh/config/service-defaults/{name}/versions") as answer:
                assert (await answer.json())[0]["Address"] == expected
            for query in (f"key={name}", f"service={name}"):
                async with session.get(f"{url}/history?{query}") as answer:
                    assert (await answer.json())["Changes"][0]["By"]["Text"] == expected


async def test_why_names_who_wrote_to_the_catalog_of_an_agents_node(tmp_path: Path) -> None:
    async with (
        registry(history_dir=tmp_path) as found,
        running(agent_of(found)) as app,
        RegistryClient(found.address) as client,
    ):
        await eventually(lambda: found.status("n1") and app.view.ready.is_set())
        body = {"Node": "n1", "SkipNodeUpdate": True, "Service": {"Service": "web"}}
        index = (await client.request("PUT", "/v1/catalog/register", json=body)).index
        await eventually(lambda: not found.machine.state.catalog.instances("web"))
        (instance,) = (await client.history.why("web")).instances
    assert f"catalog by 127.0.0.1 at index {index}" in instance.reasons[1].text
    assert "/v1/agent/service/register" in instance.reasons[1].text
