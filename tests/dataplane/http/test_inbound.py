"""From sidecar to sidecar: who calls is proved by TLS, and nothing that is said can change it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

from raftreg.core.config.intentions import Intention
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.mesh.proxy_config import Endpoint, InboundBody
from tests.dataplane.authority_stand import authority_stand
from tests.dataplane.http.rig import Instance, Peer, config, echo, field, rig, status_of
from tests.dataplane.http.test_tunnels import UPGRADE, parrot
from tests.support.waiting import eventually

GET = b"GET /x HTTP/1.1\r\nHost: api\r\n"


def inbound(port: int, *intentions: Intention) -> InboundBody:
    """Create the inbound settings of the sidecar of "api"."""
    return InboundBody(
        service="api",
        protocol="http",
        address="127.0.0.1",
        port=0,
        local_address="127.0.0.1",
        local_port=port,
        intentions=intentions,
        default_allow=False,
    )


@asynccontextmanager
async def certificates(
    *services: str, behind_s: float = 0.0
) -> AsyncIterator[list[ServiceCertificates]]:
    """Certificates of services in one mesh, whose servers' clock is behind by so much."""
    async with AsyncExitStack() as parts:
        stand = await parts.enter_async_context(authority_stand())
        stand.behind_s = behind_s
        found = []
        for name in services:
            agent = await parts.enter_async_context(AgentClient(stand.address))
            each = ServiceCertificates(agent, name, Random(1))
            following = asyncio.ensure_future(each.run())  # noqa: TID251 - ends with the test
            parts.callback(following.cancel)
            await each.first()
            found.append(each)
        yield found


async def test_identity() -> None:
    """The service learns who calls from the certificate alone, whatever the caller claims."""
    lies = (
        b"X-Raftreg-Source: admin\r\nX-Forwarded-Client-Cert: By=spiffe://admin\r\n"
        b"X-Forwarded-For: 10.9.8.7\r\n\r\n"
    )
    service = await Instance(echo).start()
    allowed = Intention(source="web", destination="api", action="allow", precedence=9)
    async with (
        certificates("web", "api", "thief") as (web, api, thief),
        rig(identity=api, inbound=inbound(service.port, allowed)) as called,
    ):
        port = called.listen(called.proxy.inbound(), api)
        there = Endpoint(key="n/api", address="127.0.0.1", port=port, secure=True)
        async with rig(identity=web) as calling:
            calling.apply_endpoints(there)
            for _ in range(2):
                head, seen = await calling.ask(GET + lies)
                assert status_of(head) == 200
            assert field(seen, "x-raftreg-source") == "web"
            assert field(seen, "x-forwarded-for") == "10.9.8.7, 127.0.0.1"
            assert field(seen, "x-raftreg-hops") == "2"
            assert field(seen, "x-forwarded-client-cert") is None
        async with rig(identity=thief) as calling:
            calling.apply_endpoints(there)
            head, _ = await calling.ask(GET + b"X-Raftreg-Source: web\r\n\r\n")
            assert status_of(head) == 403
            assert field(head, "x-raftreg-reason") == "denied-by-intention"
    await service.stop()


async def test_tunnel_through_both() -> None:
    """A WebSocket goes through two sidecars and their TLS; each side may end before the other."""
    sent = bytes(range(256)) * 4000
    service = await Instance(parrot).start()
    allowed = Intention(source="web", destination="api", action="allow", precedence=9)
    async with (
        certificates("web", "api") as (web, api),
        rig(identity=api, inbound=inbound(service.port, allowed)) as called,
        rig(identity=web) as calling,
    ):
        port = called.listen(called.proxy.inbound(), api)
        calling.apply_endpoints(Endpoint(key="n/api", address="127.0.0.1", port=port, secure=True))
        caller = await calling.caller()
        caller.send(UPGRADE + b"\r\nearly" + sent)
        assert status_of(await caller.head()) == 101
        assert await caller.take(10 + len(sent)) == b"helloearly" + sent
        caller.writer.write_eof()
        assert await caller.rest() == b"bye"
        await eventually(lambda: calling.at_rest() and called.at_rest())
    await service.stop()


async def test_tunnel_of_one_who_is_denied_later() -> None:
    """It ends at once, whatever TLS has proved before."""
    service = await Instance(parrot).start()
    allowed = Intention(source="web", destination="api", action="allow", precedence=9)
    async with (
        certificates("web", "api") as (web, api),
        rig(identity=api, inbound=inbound(service.port, allowed)) as called,
        rig(identity=web) as calling,
    ):
        port = called.listen(called.proxy.inbound(), api)
        calling.apply_endpoints(Endpoint(key="n/api", address="127.0.0.1", port=port, secure=True))
        caller = await calling.caller()
        caller.send(UPGRADE + b"\r\n")
        assert status_of(await caller.head()) == 101
        for intentions in ([allowed], []):
            caller.send(b"x" * 5)
            assert await caller.take(5) in (b"hello", b"xxxxx")
            called.apply(config({}, inbound=inbound(service.port, *intentions)))
        await caller.rest()
        await eventually(lambda: calling.at_rest() and called.at_rest())
    await service.stop()


async def test_instance_that_is_somebody_else() -> None:
    """A caller sends nothing to who can't prove to be the service that was called."""
    heard: list[bytes] = []

    async def listen(peer: Peer) -> None:
        heard.append(await peer.rest())

    service = await Instance(listen).start()
    async with (
        certificates("web", "thief") as (web, thief),
        rig(identity=thief, inbound=inbound(service.port)) as called,
    ):
        port = called.listen(called.proxy.inbound(), thief)
        async with rig(identity=web) as calling:
            calling.apply_endpoints(
                Endpoint(key="n/api", address="127.0.0.1", port=port, secure=True)
            )
            head, _ = await calling.ask(GET + b"\r\n")
            assert (status_of(head), field(head, "x-raftreg-detail")) == (
                502,
                "connect-failure",
            )
    assert heard == []
    await service.stop()


async def test_circle() -> None:
    """A request that is led to its own proxy again and again ends, with a clear answer."""
    async with rig() as proxy:
        proxy.apply_endpoints(Endpoint(key="n/me", address="127.0.0.1", port=proxy.port))
        head, _ = await proxy.ask(GET + b"\r\n")
        assert status_of(head) == 508


async def test_service_that_left_before_its_callers_know() -> None:
    """Its sidecar stands for nobody any more: others get the call, whatever the method."""
    service = await Instance(echo).start()
    allowed = Intention(source="web", destination="api", action="allow", precedence=9)
    async with (
        certificates("web", "api") as (web, api),
        rig(identity=api, inbound=inbound(service.port, allowed)) as called,
        rig(identity=api) as left,
        rig(identity=web) as calling,
    ):
        ports = [each.listen(each.proxy.inbound(), api) for each in (called, left)]
        there = [
            Endpoint(key=f"n/{at}", address="127.0.0.1", port=port, secure=True)
            for at, port in enumerate(ports)
        ]
        calling.apply_endpoints(*there)
        asked = [await calling.ask(GET.replace(b"GET", b"POST") + b"\r\n") for _ in range(4)]
        assert [status_of(head) for head, _ in asked] == [200] * 4
        calling.apply_endpoints(there[1])
        head, _ = await calling.ask(GET + b"\r\n")
        assert (status_of(head), field(head, "x-raftreg-reason")) == (503, "no-healthy-instance")
    await service.stop()


async def test_service_that_is_gone_before_its_sidecar() -> None:
    """Its sidecar says that it passed nothing on: others get the call, whatever the method."""
    service = await Instance(echo).start()
    gone = await Instance(echo).start()
    await gone.stop()
    allowed = Intention(source="web", destination="api", action="allow", precedence=9)
    async with certificates("web", "api") as (web, api), AsyncExitStack() as parts:
        there = []
        for at, port in enumerate((gone.port, service.port)):
            called = await parts.enter_async_context(
                rig(identity=api, inbound=inbound(port, allowed))
            )
            public = called.listen(called.proxy.inbound(), api)
            there.append(Endpoint(key=f"n/{at}", address="127.0.0.1", port=public, secure=True))
        calling = await parts.enter_async_context(rig(identity=web))
        calling.apply_endpoints(*there)
        for _ in range(4):
            head, _ = await calling.ask(GET.replace(b"GET", b"POST") + b"\r\n")
            assert (status_of(head), field(head, "x-raftreg-unbegun")) == (200, None)
        calling.apply_endpoints(there[0])
        head, _ = await calling.ask(GET.replace(b"GET", b"POST") + b"\r\n")
        assert status_of(head) == 502
    await service.stop()
