"""Permissions of proxies at their agent: a token may act for its own service only."""

import asyncio
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import aiohttp
import msgspec
import pytest
from aiohttp import web

from raftreg.dataplane.sidecar.app import Sidecar
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.listening import AppRunner
from raftreg.mesh.stats.report import ReportBuffer
from raftreg.runtime.clock import SystemClock
from tests.agent.registry import Registry, registry
from tests.server.access_rig import MANAGEMENT, put_policy, token, turn_on
from tests.support.ports import free_port
from tests.support.waiting import until

LEAF = "/v1/agent/connect/ca/leaf/web"
_DISCOVERY = ' service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'


def _of(service: str) -> str:
    """Return the rules of the identity of a service."""
    sidecar = f'service "{service}-sidecar-proxy" {{ policy = "write" }}'
    return f'service "{service}" {{ policy = "write" }} {sidecar}{_DISCOVERY}'


_RULES = {
    "web": _of("web"),
    "api": _of("api"),
    "reader": 'agent_prefix "" { policy = "read" } node_prefix "" { policy = "read" }',
    "only web": 'service "web" { policy = "write" } node_prefix "" { policy = "read" }',
}


class Agent:
    """A server that enforces access control, with its agent and a token for each of `_RULES`."""

    def __init__(
        self, found: Registry, tokens: dict[str, str], http: aiohttp.ClientSession
    ) -> None:
        self.found = found
        self.tokens = tokens
        self._http = http

    async def ask(self, method: str, path: str, name: str = "", json: Any = None) -> Any:
        """Send a request with a named token; return status and text."""
        secret = self.tokens.get(name, name)
        headers = {"X-Consul-Token": secret} if secret else {}
        async with self._http.request(method, path, headers=headers, json=json) as response:
            return response.status, await response.text()


@asynccontextmanager
async def _agent() -> AsyncIterator[Agent]:
    async with registry() as found, aiohttp.ClientSession(f"http://{found.address}") as http:
        await turn_on(found)
        tokens = {name: await token(found, rules, name) for name, rules in _RULES.items()}
        yield Agent(found, tokens, http)


@pytest.mark.parametrize(
    ("method", "path", "body", "allowed", "refused"),
    [
        ("GET", LEAF, None, "web", "api"),
        (
            "POST",
            "/v1/agent/connect/authorize",
            {"Target": "web", "ClientCertURI": "spiffe://x.consul/ns/default/dc/dc1/svc/api"},
            "web",
            "api",
        ),
        ("POST", "/v1/agent/mesh/config", {"Service": "web"}, "web", "api"),
        (
            "POST",
            "/v1/agent/mesh/report",
            msgspec.to_builtins(ReportBuffer("r", 0.0).report(1.0, (), service="web")),
            "web",
            "api",
        ),
        ("GET", "/v1/agent/mesh/proxies", None, "reader", "web"),
        ("GET", "/v1/agent/mesh/sidecars", None, "reader", "web"),
        ("GET", "/v1/agent/mesh/metrics", None, "reader", "web"),
        ("GET", "/v1/agent/mesh/host", None, "web", ""),
        ("POST", "/v3/discovery:clusters", {"node": {"id": "", "cluster": "web"}}, "web", "api"),
    ],
)
async def test_each_route_needs_its_permission(
    method: str, path: str, body: Any, allowed: str, refused: str
) -> None:
    """Without it the answer names the permission, and an unknown token is refused as such."""
    async with _agent() as agent:
        status, text = await agent.ask(method, path, allowed, body)
        assert status == 200, text
        status, text = await agent.ask(method, path, refused, body)
        assert status == 403, text
        assert "Permission denied: " in text
        assert await agent.ask(method, path, str(uuid.UUID(int=99)), body) == (403, "ACL not found")


async def test_a_certificate_in_memory_needs_the_permission_too() -> None:
    """The agent asks no server for it, and must not give it to others."""
    async with _agent() as agent:
        first = await agent.ask("GET", LEAF, "web")
        assert "PRIVATE KEY" in first[1]
        for name in ("api", "reader", ""):
            status, text = await agent.ask("GET", LEAF, name)
            assert status == 403
            assert "PRIVATE KEY" not in text
        assert await agent.ask("GET", LEAF, "web") == first
        assert (await agent.ask("GET", "/v1/agent/connect/ca/roots"))[0] == 200


async def test_envoy_s_token_is_in_the_metadata_of_its_node() -> None:
    """Its REST client sends no header of ours."""
    async with _agent() as agent:
        node = {"id": "", "cluster": "web", "metadata": {"token": agent.tokens["web"]}}
        assert (await agent.ask("POST", "/v3/discovery:clusters", json={"node": node}))[0] == 200
        node["metadata"] = {"token": agent.tokens["api"]}
        status, text = await agent.ask("POST", "/v3/discovery:clusters", json={"node": node})
        assert status == 403
        assert "service:write" in text


async def test_an_envoy_with_another_token_gets_only_what_that_may_read() -> None:
    """The session is the same, and the header has precedence over the metadata."""
    async with _agent() as agent:
        api = {"Name": "api", "Port": 8181, "Address": "10.1.2.3"}
        await agent.ask("PUT", "/v1/agent/service/register", MANAGEMENT, api)
        metadata = {"token": agent.tokens["web"], "upstreams": ["api:9191"]}
        body: dict[str, Any] = {"node": {"cluster": "web", "metadata": metadata}}
        _, text = await agent.ask("POST", "/v3/discovery:clusters", json=body)
        body["resource_names"] = [each["name"] for each in msgspec.json.decode(text)["resources"]]
        for name, sees in (("web", True), ("only web", False), ("web", True)):
            status, text = await agent.ask("POST", "/v3/discovery:endpoints", name, body)
            assert (status, "10.1.2.3" in text) == (200, sees)


async def test_a_proxy_gets_only_the_endpoints_that_it_may_read() -> None:
    """`service:write` on its own service does not show the addresses of others."""
    async with _agent() as agent:
        registration = {"Name": "api", "Port": 81}
        assert (await agent.ask("PUT", "/v1/agent/service/register", MANAGEMENT, registration))[
            0
        ] == 200
        body = {"Service": "web", "Upstreams": [{"Name": "api"}]}
        _, complete = await agent.ask("POST", "/v1/agent/mesh/config", "web", body)
        assert '"Key":"s1/api"' in complete
        status, text = await agent.ask("POST", "/v1/agent/mesh/config", "only web", body)
        assert status == 200
        assert '"Key":"s1/api"' not in text
        assert (await agent.ask("POST", "/v1/agent/mesh/config", "web", body))[1] == complete


async def test_a_waiting_proxy_is_refused_when_its_token_loses_the_permission() -> None:
    """It does not get the configuration that it has waited for."""
    async with _agent() as agent:
        _, text = await agent.ask("POST", "/v1/agent/mesh/config", "web", {"Service": "web"})
        body = {"Service": "web", "Revision": text.partition('"Revision":"')[2].partition('"')[0]}
        async with asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(
                agent.ask("POST", "/v1/agent/mesh/config?wait=60s", "web", body)
            )
            done, _ = await asyncio.wait([waiting], timeout=0.2)
            assert not done
            await put_policy(agent.found, _DISCOVERY, "web")
        status, text = waiting.result()
        assert status == 403
        assert "service:write" in text


async def test_sidecars_work_with_the_tokens_of_their_services(tmp_path: Path) -> None:
    """They register themselves, get certificates, and carry calls."""

    async def hello(request: web.Request) -> web.Response:
        return web.Response(text=f"hello {request.path}")

    app = web.Application()
    app.router.add_get("/{path:.*}", hello)
    runner, port, local = AppRunner(app), free_port(), free_port()
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    async with _agent() as agent, aiohttp.ClientSession() as http:
        defaults = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
        assert (await agent.ask("PUT", "/v1/config", MANAGEMENT, defaults))[0] == 200

        def sidecar(service: str, **fields: Any) -> Sidecar:
            file = tmp_path / service
            file.write_text(agent.tokens[service])
            settings = SidecarSettings(
                service=service,
                http_addr=agent.found.address,
                http_token_file=str(file),
                proxy_port=-1,
                drain_s=0.1,
                **fields,
            )
            return Sidecar(settings, SystemClock(), Random(1))

        async def answered() -> bool:
            try:
                async with http.get(f"http://127.0.0.1:{local}/there") as response:
                    return await response.text() == "hello /there"
            except aiohttp.ClientError:
                return False

        sidecars = sidecar("api", local_port=port), sidecar("web", upstreams=(f"api:{local}",))
        async with asyncio.TaskGroup() as tasks:
            for each in sidecars:
                tasks.create_task(each.run(lambda: None))
            await until("a call through both sidecars", answered, poll_s=0.05)
            for each in sidecars:
                each.stop()
    await runner.cleanup()
