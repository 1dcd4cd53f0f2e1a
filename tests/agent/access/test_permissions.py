"""Every route of an agent answers with exactly the permission that it needs, and not without."""

from random import Random
from typing import Any, NamedTuple

import aiohttp
import pytest

from raftreg.config import AccessSettings, AgentSettings
from raftreg.config.acl import AclTokens
from raftreg.http.access.permissions import PUBLIC
from raftreg.http.operation import needs_of
from raftreg.runtime.clock import SystemClock
from raftreg_agent.app import AgentApp
from raftreg_agent.fastpath.router import RegisterRoute
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import MANAGEMENT, by, token, turn_on


class Try(NamedTuple):
    """A request that needs a permission.

    Attributes:
        rules: Rules that suffice.
        shows: Part of the response that the caller sees only with them. "": status 403 without.
        json: Body.
    """

    path: str
    rules: str
    shows: str = ""
    json: Any = None


def rule(kind: str, name: str, level: str) -> str:
    """Return a rule for one name."""
    return f'{kind} "{name}" {{ policy = "{level}" }} '


READ_AGENT, WRITE_AGENT = rule("agent", "n1", "read"), rule("agent", "n1", "write")
READ_WEB, WRITE_WEB = rule("service", "web", "read"), rule("service", "web", "write")
WRITE_NODE = rule("node", "n1", "write")
SEES_WEB = READ_WEB + rule("node", "n1", "read")

#: Those that remove what others need come last.
TRIES: dict[str, list[Try]] = {
    "GET /v1/agent/self": [Try("agent/self", READ_AGENT)],
    "GET /v1/agent/members": [Try("agent/members", rule("node", "s1", "read"), '"Name":"s1"')],
    "GET /v1/agent/checks": [
        Try("agent/checks", READ_WEB, '"ttl"'),
        Try("agent/checks", rule("node", "n1", "read"), '"host"'),
    ],
    "GET /v1/agent/services": [Try("agent/services", READ_WEB, '"web"')],
    "GET /v1/agent/service/{id}": [Try("agent/service/web", READ_WEB, '"web"')],
    "GET /v1/agent/health/service/id/{id}": [Try("agent/health/service/id/web", READ_WEB, '"web"')],
    "GET /v1/agent/health/service/name/{name}": [Try("agent/health/service/name/web", READ_WEB)],
    "GET /v1/agent/monitor": [Try("agent/monitor", READ_AGENT)],
    "GET /v1/agent/host": [Try("agent/host", 'operator = "read"')],
    "GET /v1/agent/metrics": [Try("agent/metrics", READ_AGENT)],
    "GET /v1/agent/metrics/stream": [Try("agent/metrics/stream", READ_AGENT)],
    "GET /v1/agent/chaos/orders": [Try("agent/chaos/orders?instance=web", WRITE_WEB)],
    "GET /v1/catalog/nodes": [Try("catalog/nodes?cached", rule("node", "n1", "read"), '"n1"')],
    "GET /v1/catalog/services": [Try("catalog/services?cached", READ_WEB, '"web"')],
    "GET /v1/catalog/service/{name}": [Try("catalog/service/web?cached", SEES_WEB, '"web"')],
    "GET /v1/catalog/node/{name}": [Try("catalog/node/n1?cached", SEES_WEB, '"web"')],
    "GET /v1/catalog/node-services/{name}": [
        Try("catalog/node-services/n1?cached", SEES_WEB, '"web"')
    ],
    "GET /v1/catalog/connect/{name}": [Try("catalog/connect/web?cached", SEES_WEB, '"web"')],
    "GET /v1/health/service/{name}": [Try("health/service/web?cached", SEES_WEB, '"web"')],
    "GET /v1/health/checks/{name}": [Try("health/checks/web?cached", SEES_WEB, '"ttl"')],
    "GET /v1/health/node/{name}": [Try("health/node/n1?cached", SEES_WEB, '"ttl"')],
    "GET /v1/health/state/{name}": [Try("health/state/any?cached", SEES_WEB, '"ttl"')],
    "GET /v1/health/connect/{name}": [Try("health/connect/web?cached", SEES_WEB, '"web"')],
    "GET /v1/health/services": [Try("health/services?cached", SEES_WEB, '"web"')],
    "PUT /v1/agent/check/{verb}/{id}": [
        Try("agent/check/pass/ttl", WRITE_WEB),
        Try("agent/check/pass/ttl", WRITE_NODE),
        Try("agent/check/pass/host", WRITE_NODE),
    ],
    "PUT /v1/agent/check/update/{id}": [
        Try("agent/check/update/ttl", WRITE_WEB, json={"Status": "passing"})
    ],
    "PUT /v1/agent/check/register": [
        Try("agent/check/register", WRITE_WEB, json={"Name": "x", "ServiceID": "web", "TTL": "9s"}),
        Try("agent/check/register", WRITE_NODE, json={"Name": "y", "TTL": "9s"}),
    ],
    "PUT /v1/agent/check/deregister/{id}": [Try("agent/check/deregister/x", WRITE_WEB)],
    "PUT /v1/agent/service/register": [
        Try("agent/service/register", rule("service", "api", "write"), json={"Name": "api"}),
        Try(  # it replaces another service
            "agent/service/register",
            WRITE_WEB + rule("service", "api", "write"),
            json={"Name": "api", "ID": "web"},
        ),
    ],
    "PUT /v1/agent/service/maintenance/{id}": [
        Try("agent/service/maintenance/api?enable=true", rule("service", "api", "write"))
    ],
    "PUT /v1/agent/maintenance": [Try("agent/maintenance?enable=false", WRITE_NODE)],
    "PUT /v1/agent/service/deregister/{id}": [
        Try("agent/service/deregister/api", rule("service", "api", "write")),
        Try("agent/service/deregister/web", WRITE_NODE),
    ],
    "PUT /v1/agent/reload": [Try("agent/reload", WRITE_AGENT)],
    "PUT /v1/agent/force-leave/{node}": [Try("agent/force-leave/s1", 'operator = "write"')],
    "PUT /v1/agent/join/{address}": [Try("agent/join/127.0.0.1", WRITE_AGENT)],
    "PUT /v1/agent/token/{kind}": [
        Try("agent/token/dns", WRITE_AGENT, json={"Token": ""}),
    ],
    "PUT /v1/agent/leave": [Try("agent/leave", WRITE_AGENT)],
}
#: Their permissions are tested in `test_mesh_permissions`.
OF_THE_MESH = ("/v1/agent/connect/", "/v1/agent/mesh/", "/v3/")


def test_every_route_that_needs_a_permission_is_tried() -> None:
    """Those of the mesh have tests of their own."""
    app = AgentApp(AgentSettings(node="n1"), SystemClock(), Random(1))
    closed = {
        f"{route.method} {route.resource.canonical}"
        for route in app.application.router.routes()
        if route.resource is not None
        and route.method != "HEAD"
        and needs_of(route.handler) is not PUBLIC
    }
    assert {name for name in closed if not any(part in name for part in OF_THE_MESH)} == set(TRIES)


async def test_a_request_succeeds_with_exactly_its_permission(eventually: Any) -> None:
    """Without it the caller gets 403, or a list without the row."""
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
    wrong: list[str] = []
    async with registry() as found:
        await turn_on(found)
        poor = await token(found, rule("service", "other", "write"), "poor")
        async with (
            running(agent_of(found, acl=acl)) as app,
            aiohttp.ClientSession(f"http://{app.http_address}") as session,
        ):

            async def ask(method: str, each: Try, secret: str) -> tuple[int, str]:
                options = {"json": each.json, **by(secret)}
                async with session.request(method, f"/v1/{each.path}", **options) as answer:
                    return answer.status, await answer.text() if each.shows else ""

            await app.view.ready.wait()
            check = {"CheckID": "ttl", "TTL": "1h", "Status": "passing"}
            web = {"Name": "web", "Connect": {"Native": True}, "Check": check}
            for path, body in (
                ("agent/service/register", web),
                ("agent/check/register", {"Name": "host", "TTL": "1h", "Status": "passing"}),
            ):
                assert await ask("PUT", Try(path, "", json=body), MANAGEMENT) == (200, "")
            await eventually(lambda: app.view.catalog.check("n1", "host"))
            await eventually(lambda: app.view.catalog.check("n1", "ttl"))
            tries = [(name.split()[0], each) for name, all_ in TRIES.items() for each in all_]
            for number, (method, each) in enumerate(tries):
                status, text = await ask(method, each, poor)
                if (each.shows in text) if each.shows else status != 403:
                    wrong.append(f"{method} {each.path} without permission: {status} {text}")
                rich = await token(found, each.rules, f"rich {number}")
                status, text = await ask(method, each, rich)
                if status in {401, 403} or each.shows not in text:
                    wrong.append(f"{method} {each.path} with permission: {status} {text}")
    assert wrong == []


async def test_a_heartbeat_is_judged_by_the_present_service_of_its_check() -> None:
    """The fast path remembers who may update a check, but not beyond a change of the check."""
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
    async with registry() as found:
        await turn_on(found)
        web = await token(found, WRITE_WEB, "web")
        other = await token(found, rule("service", "other", "write"), "other")
        async with (
            running(agent_of(found, acl=acl)) as app,
            aiohttp.ClientSession(f"http://{app.http_address}") as session,
        ):

            async def register(name: str, **more: Any) -> None:
                body = {"ID": "one", "Name": name, **more}
                options = {"json": body, **by(MANAGEMENT)}
                async with session.put("/v1/agent/service/register", **options) as answer:
                    assert answer.status == 200

            async def beats(*secrets: str) -> list[int]:
                statuses = []
                for secret in secrets:
                    async with session.put("/v1/agent/check/pass/ttl", **by(secret)) as answer:
                        statuses.append(answer.status)
                return statuses

            await app.view.ready.wait()
            assert await beats(other) == [404], "an unknown check needs no permission"
            await register("web", Check={"CheckID": "ttl", "TTL": "1h", "Status": "passing"})
            assert await beats(other, web, web, other, web) == [403, 200, 200, 403, 200]
            await register("other")
            assert await beats(web, other) == [403, 200]


async def test_the_fast_path_registers_only_what_is_allowed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It leaves a denial to the ordinary route, also that of replacing another's instance."""
    served: list[bool] = []
    serve = RegisterRoute.serve
    monkeypatch.setattr(
        RegisterRoute, "serve", lambda *given: served.append(serve(*given)) or served[-1]
    )
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
    async with registry() as found:
        await turn_on(found)
        web = await token(found, WRITE_WEB, "web")
        other = await token(found, rule("service", "other", "write"), "other")
        async with (
            running(agent_of(found, acl=acl)) as app,
            aiohttp.ClientSession(f"http://{app.http_address}") as session,
        ):

            async def register(name: str, secret: str) -> tuple[int, bool]:
                options = {"json": {"ID": "one", "Name": name}, **by(secret)}
                async with session.put("/v1/agent/service/register", **options) as answer:
                    return answer.status, served.pop()

            await app.view.ready.wait()
            assert await register("web", other) == (403, False)
            assert await register("web", web) == (200, True)
            assert await register("other", other) == (403, False)
            assert await register("other", MANAGEMENT) == (200, True)
