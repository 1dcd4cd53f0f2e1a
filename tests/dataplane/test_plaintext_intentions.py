"""Intentions hold for instances without a sidecar: the caller's proxy applies them."""

import asyncio
from contextlib import asynccontextmanager, closing
from random import Random

import pytest
from msgspec.structs import replace

from raftreg.core import levels
from raftreg.core.commands import Register
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.http.proxy import LAST_REQUEST_S
from raftreg.mesh.steps import Refusal, Send
from raftreg.mesh.types import Call, Failure, Outcome, Reason
from raftreg.model import Node
from raftreg.runtime.clock import ManualClock
from tests.agent.mesh.test_compile import API, Mesh, instance, sidecar_of
from tests.dataplane.http.rig import Instance, echo, rig, status_of
from tests.support.waiting import eventually

DENY = {"Name": "web", "Action": "deny"}
NO_ADMIN = {"Name": "web", "Permissions": [{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}]}
JWT = {"Providers": [{"Name": "okta"}]}


class Shop(Mesh):
    """A registry in which `web` calls `api`."""

    def __init__(self) -> None:
        super().__init__()
        self.state.level = levels.NEWEST

    def place(self, row) -> None:
        """Register an instance or a sidecar."""
        self.run(Register(node=Node(name=row.node, address="127.0.0.1"), service=row))

    def stop(self, sidecar) -> None:
        """Register a sidecar as SIGTERM leaves it."""
        self.place(replace(sidecar, proxy={**sidecar.proxy, "Config": {"steps_aside": True}}))

    def intend(self, *sources, name: str = "api", **fields) -> None:
        """Write the intentions of a service."""
        self.configure("service-intentions", name, Sources=list(sources), **fields)

    def of_web(self, *upstreams: str):
        """Return the configuration of the proxy of `web`."""
        return self.config(*(upstreams or ("api",)), service="web")

    async def call(self, path: str = "/") -> tuple[int, bytes]:
        """Send a request under the present configuration; return status and body."""
        self.proxy.apply(self.of_web())
        port = self.proxy.listen(self.proxy.proxy.upstream("api"))
        head, body = await self.proxy.ask(f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode(), port)
        return status_of(head), body


@asynccontextmanager
async def running(serve=echo):
    shop, program = Shop(), await Instance(serve).start()
    shop.api = instance(port=program.port)
    shop.place(shop.api)
    async with rig() as shop.proxy:
        yield shop
    await program.stop()


def engine_of(config) -> MeshEngine:
    engine = MeshEngine(ManualClock(), Random(1), lambda _: None, lambda _: None)
    engine.apply(config)
    return engine


async def test_a_deny_outlasts_the_called_sidecar():
    async with running() as shop:
        shop.stop(sidecar_of(shop.api))
        assert (await shop.call())[0] == 200
        shop.intend(DENY)
        status, body = await shop.call()
        assert (status, b"intention web to api" in body) == (403, True)


@pytest.mark.parametrize(
    ("name", "source", "fields", "status"),
    [
        ("API", {"Name": "WEB", "Action": "deny"}, {}, 403),
        ("*", {"Name": "*", "Action": "deny"}, {}, 403),
        ("api", {**DENY, "Peer": "local"}, {}, 403),
        ("api", {**DENY, "Peer": "west"}, {}, 200),
        ("api", {"Name": "other", "Action": "deny"}, {}, 200),
        ("API", {"Name": "web", "Action": "allow"}, {"JWT": JWT}, 403),
    ],
)
async def test_the_intentions_of_the_caller_decide(name, source, fields, status):
    async with running() as shop:
        shop.configure("jwt-provider", "okta", JSONWebKeySet={"Local": {"Filename": "/keys"}})
        shop.intend(source, name=name, **fields)
        assert (await shop.call())[0] == status


async def test_permissions_decide_about_each_request():
    async with running() as shop:
        shop.intend(NO_ADMIN)
        paths = ("/", "/admin", "/x/../admin")
        assert [(await shop.call(path))[0] for path in paths] == [200, 403, 403]


async def test_a_rewritten_path_does_not_bypass_a_permission():
    route = {"Match": {"HTTP": {"PathPrefix": "/v1"}}, "Destination": {"PrefixRewrite": "/"}}
    async with running() as shop:
        shop.configure("service-router", "api", Routes=[route])
        assert (await shop.call("/v1/admin"))[0] == 200
        shop.intend(NO_ADMIN)
        status, body = await shop.call("/v1/admin")
        assert (status, b"needs a sidecar" in body) == (503, True)


async def test_a_response_that_keeps_streaming_ends_after_a_deny():
    async def stream(peer):
        await peer.head()
        peer.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
        await peer.reader.read()

    async with running(stream) as shop:
        shop.proxy.apply(shop.of_web())
        proxy = shop.proxy.proxy
        port = shop.proxy.listen(proxy.upstream("api"))
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            writer.write(b"GET /admin HTTP/1.1\r\nHost: a\r\n\r\n")
            await reader.readuntil(b"a\r\n")
            shop.intend(NO_ADMIN)
            shop.proxy.apply(shop.of_web())
            proxy.sweep()
            assert shop.proxy.engine.outbound.calls == 1
            later_s = proxy.now() + LAST_REQUEST_S
            proxy.now = lambda: later_s
            proxy.sweep()
            await eventually(lambda: shop.proxy.engine.outbound.calls == 0)


def test_a_denied_caller_gets_no_plaintext_endpoint_and_no_tcp_connection():
    shop = Shop()
    shop.configure("service-defaults", "api", Protocol="tcp")
    for row in (instance(1), instance(2), sidecar_of(instance(2))):
        shop.place(row)
    shop.intend(DENY)
    config = shop.of_web()
    assert [each.secure for each in config.endpoints[API]] == [True]
    step = engine_of(config).outbound.begin("api", Call(source="web"), 0.0).step
    assert isinstance(step, Refusal)
    assert step.reason is Reason.DENIED


def test_permissions_of_grpc_are_left_to_the_sidecars_if_there_are_any():
    shop = Shop()
    shop.configure("service-defaults", "api", Protocol="grpc")
    shop.place(instance(1))
    shop.intend(NO_ADMIN)
    assert API in shop.of_web().plaintext
    shop.place(sidecar_of(instance(2)))
    config = shop.of_web()
    assert ([each.secure for each in config.endpoints[API]], config.plaintext) == ([True], {})


def test_a_retry_does_not_reach_the_instance_of_a_sidecar_that_has_just_stopped():
    shop = Shop()
    for row in (instance(), sidecar_of(instance())):
        shop.place(row)
    shop.intend(NO_ADMIN)
    engine = engine_of(shop.of_web())
    machine = engine.outbound.begin("api", Call(source="web", method="GET", path="/admin"), 0.0)
    shop.stop(sidecar_of(instance()))
    engine.apply(shop.of_web())
    machine.finished(Outcome(failure=Failure.CONNECT), 0.0)
    while not isinstance(step := machine.step, Refusal):
        if isinstance(step, Send):
            assert step.instance.secure
            machine.finished(Outcome(failure=Failure.CONNECT), 1.0)
        else:
            machine.resume(step.until_s)


def test_calls_that_are_allowed_or_have_tls_are_not_examined():
    shop = Shop()
    shop.place(instance())
    shop.intend({"Name": "web", "Action": "allow"}, {"Name": "*", "Action": "deny"})
    assert engine_of(shop.of_web()).outbound.upstreams["api"].only is not None
    shop.intend(DENY)
    shop.place(sidecar_of(instance()))
    assert engine_of(shop.of_web()).outbound.upstreams["api"].only is not None


def test_a_sidecar_that_is_registered_as_strict_is_never_bypassed():
    shop, sidecar = Shop(), sidecar_of(instance())
    shop.place(instance())
    shop.stop(replace(sidecar, proxy={**sidecar.proxy, "MutualTLSMode": "strict"}))
    assert [each.secure for each in shop.of_web().endpoints[API]] == [True]
