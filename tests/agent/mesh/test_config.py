"""Configurations that proxies receive from their agent as the registry changes."""

import asyncio
import json
from typing import Any

import aiohttp
import pytest
from structlog.testing import capture_logs

from raftreg.core.commands import ConfigSet, Register
from raftreg.mesh.proxy_config import (
    Health,
    ProxyConfig,
    inbound_table,
    outbound_table,
    read_config,
)
from raftreg.model import Check, ConfigEntry, Node, ServiceInstance, Status
from raftreg.runtime.steps import at_once
from raftreg_agent.mesh.compile import Compiler
from tests.agent.registry import registry
from tests.agent.servers_rig import Server, running, servers, settings_for

pytestmark = pytest.mark.usefixtures("virtual_time")


def put(server: Server, name: str, *, node: str = "far", status: Status = Status.PASSING) -> None:
    """Register an instance on another host, with a check."""
    server.history.apply(
        Register(
            node=Node(name=node, address="10.1.1.1", datacenter="dc1"),
            service=ServiceInstance(node=node, id=name, name=name, port=80),
            checks=(Check(node=node, check_id=f"of-{name}", service_id=name, status=status),),
        )
    )


def configure(server: Server, kind: str, name: str, **body: Any) -> None:
    """Write a configuration entry."""
    entry = ConfigEntry(kind=kind, name=name, body=body)
    assert server.history.apply(ConfigSet(entry=entry)) is True


class Proxy:
    """A client that requests configurations like a proxy, and checks that they compile."""

    def __init__(self, address: str, http: aiohttp.ClientSession, **asked: Any) -> None:
        self.url = f"http://{address}/v1/agent/mesh"
        self.http = http
        self.asked = {"Service": "shop", **asked}

    async def ask(self, wait: str = "30s", **more: Any) -> ProxyConfig:
        """Send a request. The next one has the revision of its response."""
        url = f"{self.url}/config?wait={wait}"
        async with self.http.post(url, json=self.asked | more) as answer:
            body = await answer.read()
            assert answer.status == 200, body
        config = read_config.decode(body)
        at_once(outbound_table(config))
        inbound_table(config)
        self.asked["Revision"] = config.revision
        return config

    async def refusal(self, body: Any = None, **more: Any) -> tuple[int, str]:
        """Return status and text of a refused request."""
        data = json.dumps(self.asked | more) if body is None else body
        async with self.http.post(f"{self.url}/config?wait=30s", data=data) as answer:
            return answer.status, await answer.text()

    async def listed(self) -> list[dict[str, Any]]:
        """Return the proxies in the agent's list."""
        async with self.http.get(f"{self.url}/proxies") as answer:
            rows: list[dict[str, Any]] = await answer.json()
            return rows


@pytest.fixture
async def http() -> Any:
    """Open an HTTP session."""
    async with aiohttp.ClientSession() as found:
        yield found


async def register(app: Any, http: aiohttp.ClientSession, **sidecar: Any) -> None:
    """Register the service `shop` with its sidecar."""
    body = {"Name": "shop", "Port": 8080, "Connect": {"SidecarService": sidecar}}
    url = f"http://{app.http_address}/v1/agent/service/register"
    async with http.put(url, json=body) as answer:
        assert answer.status == 200, await answer.text()


async def test_a_program_follows_what_it_calls(http: Any) -> None:
    """An instance, a check and an entry each reach it; what it does not call wakes nobody."""
    async with servers() as (server,), running(settings_for(server)) as app:
        proxy = Proxy(app.http_address, http, Upstreams=[{"Name": "api"}])
        config = await proxy.ask()
        assert config.endpoints == {"api.default.default.dc1": ()}
        put(server, "api")
        (one,) = (await proxy.ask()).endpoints["api.default.default.dc1"]
        assert (one.address, one.port, one.health) == ("10.1.1.1", 80, Health.PASSING)
        put(server, "api", status=Status.CRITICAL)
        (one,) = (await proxy.ask()).endpoints["api.default.default.dc1"]
        assert one.health is Health.CRITICAL
        configure(server, "service-defaults", "api", Protocol="http")
        assert (await proxy.ask()).upstreams["api"].protocol == "http"
        waiting = asyncio.ensure_future(proxy.ask())  # noqa: TID251 - a client beside the test
        put(server, "other")
        configure(server, "service-defaults", "other", Protocol="http")
        configure(server, "service-intentions", "api", Sources=[{"Name": "*", "Action": "deny"}])
        configure(server, "service-defaults", "api", Protocol="grpc")
        assert (await waiting).upstreams["api"].chain["Protocol"] == "grpc"


@pytest.mark.parametrize(
    ("access_logs", "place"),
    [
        ({}, "stdout"),
        ({"Type": "stderr"}, "stderr"),
        ({"Type": "file", "Path": "/var/log/a.log"}, "/var/log/a.log"),
    ],
)
async def test_proxies_are_told_where_to_log_calls(
    http: Any, access_logs: dict[str, Any], place: str
) -> None:
    """As proxy-defaults says."""
    async with servers() as (server,), running(settings_for(server)) as app:
        proxy = Proxy(app.http_address, http)
        configure(server, "proxy-defaults", "global", AccessLogs={"Enabled": True, **access_logs})
        config = await proxy.ask()
        if not config.access_log:  # the view had not heard of it yet
            config = await proxy.ask()
        assert (config.access_log, config.access_log_to) == (True, place)


async def test_a_sidecar_follows_its_registration(http: Any) -> None:
    """Its configuration changes with the registration, and ends with it."""
    async with servers() as (server,), running(settings_for(server)) as app:
        proxy = Proxy(app.http_address, http, ProxyID="shop-sidecar-proxy")
        status, text = await proxy.refusal()
        assert (status, "Connect.SidecarService" in text) == (404, True)
        await register(app, http, Port=4000)
        config = await proxy.ask()
        assert config.inbound is not None
        assert (config.inbound.port, config.inbound.local_port) == (4000, 8080)
        upstream = {"DestinationName": "api", "LocalBindPort": 9000}
        waiting = asyncio.ensure_future(proxy.ask())  # noqa: TID251 - a client beside the test
        await register(app, http, Port=4000, Proxy={"Upstreams": [upstream]})
        assert (await waiting).upstreams["api"].port == 9000
        status, text = await proxy.refusal(Service="api")
        assert (status, "is of service 'shop'" in text) == (400, True)
        gone = asyncio.ensure_future(proxy.refusal())  # noqa: TID251 - a client beside the test
        url = f"http://{app.http_address}/v1/agent/service/deregister/shop"
        async with http.put(url) as answer:
            assert answer.status == 200
        assert (await gone)[0] == 404


async def test_the_last_view_serves_while_no_server_can_be_reached(
    http: Any, eventually: Any
) -> None:
    """A proxy that starts then has all; news come with the next server."""
    async with servers() as (server,), running(settings_for(server)) as app:
        put(server, "api")
        configure(server, "service-defaults", "api", Protocol="http")
        await eventually(lambda: app.view.config and app.view.catalog.instances("api"))
        await server.stop()
        await eventually(lambda: not app.view.address)
        proxy = Proxy(app.http_address, http, Upstreams=[{"Name": "api"}])
        config = await proxy.ask()
        assert config.upstreams["api"].protocol == "http"
        assert len(config.endpoints["api.default.default.dc1"]) == 1
        assert (await proxy.ask(wait="10ms")).revision == config.revision
        configure(server, "service-defaults", "api", Protocol="grpc")
        await server.start()
        assert (await proxy.ask()).upstreams["api"].chain["Protocol"] == "grpc"


async def test_an_agent_that_has_seen_nothing_says_so(
    http: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An empty configuration would take every upstream away."""
    monkeypatch.setattr("raftreg_agent.mesh.config_service.READY_S", 0.1)
    async with servers() as (server,):
        await server.stop()
        async with running(settings_for(server)) as app:
            proxy = Proxy(app.http_address, http)
            async with http.post(f"{proxy.url}/config", json=proxy.asked) as answer:
                assert (answer.status, "No cluster leader" in await answer.text()) == (500, True)
            waiting = asyncio.ensure_future(proxy.ask())  # noqa: TID251 - a client beside the test
            await server.start()
            assert (await waiting).service == "shop"


async def test_a_refused_configuration_is_not_given_again(http: Any) -> None:
    """The next one is, and the agent shows what is wrong meanwhile."""
    async with servers() as (server,), running(settings_for(server)) as app:
        proxy = Proxy(
            app.http_address, http, Upstreams=[{"Name": "api"}], Instance="i1", Admin="h:1"
        )
        good = (await proxy.ask()).revision
        put(server, "api")
        bad = (await proxy.ask()).revision
        told = {"Revision": good, "Refused": bad, "Error": "no"}
        waiting = asyncio.ensure_future(proxy.ask(**told))  # noqa: TID251 - a client beside the test
        while not (row := (await proxy.listed())[0])["Error"]:
            pass
        assert row.pop("LastSeen").endswith("+00:00")
        assert row == {
            "Service": "shop",
            "ProxyID": "",
            "Instance": "i1",
            "Admin": "h:1",
            "Offered": bad,
            **told,
        }
        put(server, "api", node="n2")
        assert (await waiting).revision not in (good, bad)


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("{", "Request decode failed"),
        ("[]", "Request decode failed"),
        ("{}", "Request decode failed"),
        ('{"Service": ""}', "Service is required"),
        ('{"Service": "a\\nb"}', "control character"),
        (json.dumps({"Service": "a", "Instance": "x" * 300}), "Instance is longer"),
        (json.dumps({"Service": "a", "Upstreams": [{"Name": "x"}] * 1025}), "at most 1024"),
    ],
)
async def test_bad_requests_are_refused(http: Any, body: str, text: str) -> None:
    """With what is wrong."""
    async with servers() as (server,), running(settings_for(server)) as app:
        status, found = await Proxy(app.http_address, http).refusal(body)
        assert (status, text in found) == (400, True), found


async def test_the_agent_inside_a_server_serves_proxies_too(http: Any) -> None:
    """With the mesh's trust domain, by which callers are known, from the first answer on."""
    async with registry() as found:
        proxy = Proxy(found.address, http, Upstreams=[{"Name": "api"}])
        config = await proxy.ask()
        assert config.trust_domain.endswith(".consul")
        body = {"Node": "far", "Address": "10.1.1.1", "Service": {"Service": "api", "Port": 80}}
        url = f"http://{found.address}/v1/catalog/register"
        waiting = asyncio.ensure_future(proxy.ask())  # noqa: TID251 - a client beside the test
        async with http.put(url, json=body) as answer:
            assert answer.status == 200
        (one,) = (await waiting).endpoints["api.default.default.dc1"]
        assert one.address == "10.1.1.1"


async def test_a_sidecar_hears_where_the_service_behind_it_listens(
    http: Any, eventually: Any
) -> None:
    """It was registered without saying so; the service comes later, and comes back elsewhere."""
    async with servers() as (server,), running(settings_for(server)) as app:
        proxied = {"DestinationServiceName": "shop", "DestinationServiceID": "shop-1"}
        sidecar = {"Name": "side", "Kind": "connect-proxy", "Port": 4000, "Proxy": proxied}
        url = f"http://{app.http_address}/v1/agent/service/register"
        async with http.put(url, json=sidecar) as answer:
            assert answer.status == 200, await answer.text()
        proxy = Proxy(app.http_address, http, ProxyID="side")
        assert (await proxy.ask()).inbound is None
        for port in (8080, 9090):
            waiting = asyncio.ensure_future(proxy.ask("9m"))  # noqa: TID251 - as above
            await eventually(lambda: app.view.hub.count)
            async with http.put(url, json={"Name": "shop", "ID": "shop-1", "Port": port}):
                await eventually(waiting.done)
            inbound = waiting.result().inbound
            assert inbound is not None
            assert inbound.local_port == port


async def test_ignored_settings_are_logged_once_for_each_registration(http: Any) -> None:
    proxy = {"Expose": {"Paths": [{"Path": "/nowhere"}]}}
    with capture_logs() as logs:
        async with servers() as (server,), running(settings_for(server)) as app:
            for port in (21000, 21000, 21001):
                await register(app, http, Port=port, Proxy=proxy)
    logged = [log["sidecar"] for log in logs if log["event"] == "sidecar_settings_ignored"]
    assert logged == ["shop-sidecar-proxy"] * 2


async def test_a_change_during_a_compilation_is_not_missed(http: Any, monkeypatch) -> None:
    """The compilation finds the configuration that the proxy has, so the request goes on."""
    async with servers() as (server,), running(settings_for(server)) as app:
        put(server, "api")
        proxy = Proxy(app.http_address, http, Upstreams=[{"Name": "api"}])
        while not (await proxy.ask()).endpoints["api.default.default.dc1"]:
            pass
        compile_it = Compiler.compile

        def compile_and_change(self, context, *rest):
            found = yield from compile_it(self, context, *rest)
            monkeypatch.undo()
            put(server, "api", status=Status.CRITICAL)
            while context.catalog.check("far", "of-api").status is Status.PASSING:
                yield
            return found

        monkeypatch.setattr(Compiler, "compile", compile_and_change)
        (one,) = (await proxy.ask("10m")).endpoints["api.default.default.dc1"]
        assert one.health is Health.CRITICAL
