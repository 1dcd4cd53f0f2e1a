"""A sidecar has its place in the registry while it works, and no longer."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

from raftreg.client.api import RegistryClient
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.sidecar import registration as registrations
from raftreg.dataplane.sidecar.registration import Registration
from raftreg.dataplane.sidecar.service_registration import MARK
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.mesh.proxy_config import read_config
from raftreg.runtime.clock import ManualClock
from raftreg_agent.registration import requests
from tests.agent.servers_rig import Mood, Server, running, servers, settings_for
from tests.support.waiting import eventually, until

WEB = {"Name": "web", "ID": "web-1", "Port": 8080}
ID = "web-1-sidecar-proxy"
#: Of this test process alone: others choose from the same ports at the same time.
HOST = f"127.201.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    """The registry."""
    async with servers() as (one,):
        yield one


@pytest.fixture
async def client(server: Server) -> AsyncIterator[RegistryClient]:
    """Of an agent."""
    async with (
        running(settings_for(server)) as app,
        RegistryClient([app.http_address]) as client,
    ):
        await client.agent.services()
        yield client


class Sidecar:
    """Its registration, and what it was told."""

    def __init__(self, agent: AgentClient, client: RegistryClient, **settings: Any) -> None:
        self.ids: list[str] = []
        found = SidecarSettings(service="web", bind=HOST, **settings)
        self.registration = Registration(agent, found, self.ids.append)
        self.client = client

    async def told(self, id_: str, *, registered: bool = True) -> None:
        """Waits until this is its id, and it is registered under that."""

        async def found() -> bool:
            there = not registered or self.registration.proxy_id == id_
            return there and self.ids[-1:] == [id_]

        await until(f"the id {id_!r}", found, poll_s=0.005)

    async def status(self, status: str) -> None:
        """Waits until its check has this status."""

        async def found() -> bool:
            check = (await self.client.agent.checks()).get(f"raftreg-proxy:{ID}")
            return check is not None and check.status.value == status

        await until(status, found, poll_s=0.005)

    def serves(self) -> None:
        """Others may call."""
        self.registration.serving = True
        self.registration.look()


@asynccontextmanager
async def sidecar(client: RegistryClient, **settings: Any) -> AsyncIterator[Sidecar]:
    """Run the registration of a sidecar."""
    assert client.last_good is not None
    async with AgentClient(client.last_good) as agent, asyncio.TaskGroup() as tasks:
        found = Sidecar(agent, client, **settings)
        work = tasks.create_task(found.registration.run())
        try:
            yield found
        finally:
            work.cancel()
            if (listening := found.registration.take_reserved()) is not None:
                listening.close()


async def registered(client: RegistryClient) -> dict[str, Any] | None:
    """The sidecar's registration."""
    return await client.agent.service(ID)


async def steps_aside(client: RegistryClient) -> bool:
    """Tell whether callers may call the service directly."""
    found = await registered(client)
    assert found is not None
    return found["Proxy"]["Config"].get("steps_aside", False) is True


async def stands(client: RegistryClient) -> bool:
    """Tell whether callers must use the sidecar."""
    return not await steps_aside(client)


async def test_it_registers_itself_and_takes_that_back(client: RegistryClient) -> None:
    """It is passing only while others may call."""
    await client.agent.register_service(WEB)
    async with sidecar(client) as web:
        await web.told(ID)
        await web.status("critical")
        web.serves()
        await web.status("passing")
        await web.registration.leave()
        await web.status("critical")
        await client.agent.deregister_service("web-1")
        await web.registration.withdraw()
    assert await registered(client) is None


async def test_a_change_during_an_update_is_sent_at_once(
    client: RegistryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Callers may bypass the sidecar until its check passes."""
    put, sent = Registration._put, []

    async def then_serves(registration: Registration, path: str, **options: Any) -> None:
        await put(registration, path, **options)
        sent.append(path.split("/")[1])
        if sent[-1] == "fail":
            registration.serving = True
            registration.look()

    monkeypatch.setattr(Registration, "_put", then_serves)
    await client.agent.register_service(WEB)
    async with sidecar(client):
        monkeypatch.setattr(registrations, "INTERVAL_S", 3600.0)
        await eventually(lambda: len(sent) >= 4)
        assert sent[:4] == ["register", "fail", "pass", "register"]


@pytest.mark.parametrize("aside", [True, False])
async def test_its_place_is_kept_for_a_minute_while_its_service_stays(
    server: Server, *, aside: bool
) -> None:
    """Callers turn to others: nobody knows yet whether the service ends, too."""
    clock = ManualClock()
    async with (
        running(settings_for(server), clock=clock) as app,
        RegistryClient([app.http_address]) as client,
    ):
        await client.agent.register_service(WEB)
        async with sidecar(client) as web:
            await web.told(ID)
            assert await steps_aside(client)  # until it can take over
            web.serves()
            await until("it stands in the way", lambda: stands(client), poll_s=0.005)
            await web.registration.leave(aside=aside)
            await web.registration.withdraw()
        assert await steps_aside(client) is aside
        clock.advance(61.0)
        await app.local.host.clean_up()
        assert await registered(client) is None
        assert await client.agent.service("web-1") is not None


async def test_a_registration_that_is_there_is_taken_over_and_stays(client: RegistryClient) -> None:
    """With its port; its check tells that no sidecar is at work."""
    upstreams = [{"DestinationName": "db", "LocalBindPort": 5000}]
    brings = {"SidecarService": {"Port": 7777, "Proxy": {"Upstreams": upstreams}}}
    await client.agent.register_service({**WEB, "Connect": brings})
    async with sidecar(client) as web:
        web.serves()
        await web.told(ID)
        await web.status("passing")
        await web.registration.leave()
        await web.registration.withdraw()
    found = await registered(client)
    assert found is not None
    assert (found["Port"], found["Proxy"]["Upstreams"][0]["DestinationName"]) == (7777, "db")
    await web.status("critical")


@pytest.mark.parametrize("brings", [True, False])
async def test_one_that_starts_again_waits_for_no_server(
    server: Server, client: RegistryClient, monkeypatch: pytest.MonkeyPatch, *, brings: bool
) -> None:
    """The agent knows what it stands for: it can work while the registry is away."""
    connect = {"SidecarService": {"Port": 7777}} if brings else {}
    await client.agent.register_service({**WEB, "Connect": connect})
    if not brings:
        async with sidecar(client) as before:
            await before.told(ID)
    for name in ("SYNC_WAIT_S", "CUT_OFF_WAIT_S"):
        monkeypatch.setattr(requests, name, 3600.0)
    server.mood = Mood.HANGING
    async with sidecar(client) as again:
        await again.told(ID, registered=False)


async def test_it_comes_and_goes_with_its_service(
    client: RegistryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also when the agent has forgotten both."""
    monkeypatch.setattr(registrations, "INTERVAL_S", 0.01)
    async with sidecar(client) as web:

        async def alone() -> bool:
            return web.registration.no_service

        await until("it knows that there is no service", alone, poll_s=0.005)
        await client.agent.register_service(WEB)
        await web.told(ID)
        await client.agent.deregister_service("web-1")
        await client.agent.deregister_service(ID)
        await web.told("")
        await client.agent.register_service(WEB)
        await web.told(ID)


async def test_which_of_several_instances_must_be_said(
    client: RegistryClient, caplog: pytest.LogCaptureFixture
) -> None:
    """It does not guess."""
    for id_ in ("web-1", "web-2"):
        await client.agent.register_service({**WEB, "ID": id_})
    async with sidecar(client):

        async def said() -> bool:
            return "--service-id" in caplog.text

        await until("it says so", said, poll_s=0.005)


async def test_a_successor_takes_the_port_once_it_is_free(
    client: RegistryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The last requests of the previous sidecar do not affect the successor's registration."""
    monkeypatch.setattr(registrations, "INTERVAL_S", 0.01)
    await client.agent.register_service(WEB)
    async with sidecar(client) as first:
        await first.told(ID)
        listening = first.registration.take_reserved()
        assert listening is not None
        port = listening.getsockname()[1]
        async with sidecar(client) as second:
            await first.registration.leave()
            listening.close()
            await second.told(ID)
            taken = second.registration.take_reserved()
            assert taken is not None
            assert taken.getsockname()[1] == port
            taken.close()
            await first.registration.withdraw()
            assert await registered(client) is not None


async def test_during_an_outage_it_returns_to_the_port_that_callers_know(
    server: Server, client: RegistryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its id has changed. The port of an instance that is still registered is left alone."""
    proxy = {"DestinationServiceName": "web", "Config": MARK}
    body = {"Name": "web-sidecar-proxy", "Kind": "connect-proxy", "Proxy": proxy}
    await client.agent.register_service(body | {"ID": "another", "Port": 20776})
    await client.agent.register_service(body | {"ID": "former", "Port": 20777})

    async def is_known() -> bool:
        response = await client.request("GET", "/v1/health/connect/web", params={"stale": ""})
        return len(response.json(list[Any])) == 2

    await until("callers know both", is_known, poll_s=0.005)
    for name in ("SYNC_WAIT_S", "CUT_OFF_WAIT_S"):
        monkeypatch.setattr(requests, name, 0.01)
    server.mood = Mood.LEADERLESS
    await client.agent.deregister_service("former")
    await client.agent.register_service(WEB)
    async with sidecar(client) as web:
        await web.told(ID)
        asked = {"Service": "web", "ProxyID": ID}
        response = await client.request("POST", "/v1/agent/mesh/config", json=asked)
        inbound = read_config.decode(response.body).inbound
        assert inbound is not None
        assert (inbound.port, inbound.local_port, inbound.withdrawn) == (20777, 8080, False)


async def test_a_second_sidecar_leaves_the_first_one_in_its_place(
    server: Server, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Each would undo what the other one says; when the first has died its place is free."""
    monkeypatch.setattr(registrations, "INTERVAL_S", 0.01)
    clock = ManualClock()
    async with (
        running(settings_for(server), clock=clock) as app,
        RegistryClient([app.http_address]) as client,
    ):
        await client.agent.register_service(WEB)
        first_life = AsyncExitStack()
        first = await first_life.enter_async_context(sidecar(client))
        await first.told(ID)
        first.serves()
        listening = first.registration.take_reserved()
        assert listening is not None
        async with sidecar(client) as second:

            async def said() -> bool:
                return "another sidecar of this instance is at work" in caplog.text

            await until("it says so", said, poll_s=0.005)
            await first.status("passing")
            await first_life.aclose()
            # The agent looks at its clock when the next check is due: soon.
            await client.agent.register_check({"Name": "soon", "TTL": "10ms"})
            clock.advance(11.0)
            await second.told(ID)
            found = await registered(client)
            assert found is not None
            assert found["Port"] != listening.getsockname()[1]
        listening.close()


async def test_it_follows_its_service_to_another_id(
    client: RegistryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some programs make up a new one at each start; intentions hold for them all the same."""
    monkeypatch.setattr(registrations, "INTERVAL_S", 0.01)
    await client.agent.register_service(WEB)
    async with sidecar(client) as web:
        await web.told(ID)
        await client.agent.deregister_service("web-1")
        await client.agent.register_service({**WEB, "ID": "web-2"})
        await web.told("web-2-sidecar-proxy")
        assert await registered(client) is None


BY_HAND = {
    "ID": ID,
    "Name": "web-sidecar-proxy",
    "Kind": "connect-proxy",
    "Port": 7777,
    "Proxy": {"DestinationServiceName": "web"},
}


@pytest.mark.parametrize(
    ("bodies", "settings"),
    [
        ([WEB], {}),
        ([WEB], {"service_id": "web-1"}),
        ([{**WEB, "Connect": {"SidecarService": {"Port": 7777}}}], {}),
        ([WEB, BY_HAND], {}),
    ],
)
async def test_it_knows_the_instance_that_it_serves(
    client: RegistryClient, bodies: list[dict[str, Any]], settings: dict[str, str]
) -> None:
    """Chaos experiments name that one, whoever has registered the sidecar."""
    for body in bodies:
        await client.agent.register_service(body)
    async with sidecar(client, **settings) as web:
        await web.told(ID)
        assert web.registration.instance == "web-1"


async def test_it_leaves_an_instance_to_its_own_sidecar(client: RegistryClient) -> None:
    """It serves another program on the same host, which is not registered."""
    await client.agent.register_service(WEB)
    async with sidecar(client) as first:
        await first.told(ID)
        async with sidecar(client, local_port=8081) as second:
            await second.told("web-sidecar-proxy")
        async with sidecar(client, local_port=8081) as again:
            await again.told("web-sidecar-proxy")


async def found_by_lookup(client: RegistryClient) -> list[tuple[str, str, int]]:
    """Return id, address and port of the healthy instances of the service."""
    entries = await client.health.service("web", passing=True)
    return [(each.service.id, each.address, each.service.port) for each in entries]


async def lookup_gives(client: RegistryClient, *wanted: tuple[str, str, int]) -> None:
    """Wait until a look-up finds exactly these instances."""

    async def gives() -> bool:
        return await found_by_lookup(client) == list(wanted)

    await until(f"a look-up gives {wanted}", gives, poll_s=0.005)


async def test_a_service_with_only_a_sidecar_is_found_while_it_serves(
    client: RegistryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The sidecar registers the service, restores that registration, and removes it at the end."""
    monkeypatch.setattr(registrations, "INTERVAL_S", 0.01)
    async with sidecar(client, local_port=8080) as web:
        await web.told("web-sidecar-proxy")
        assert await found_by_lookup(client) == []
        web.serves()
        await lookup_gives(client, ("web", HOST, 8080))
        assert web.registration.instance == "web"
        await client.agent.deregister_service("web")
        await lookup_gives(client, ("web", HOST, 8080))
        await web.registration.leave(aside=True)
        await lookup_gives(client)
        await web.registration.withdraw()
    assert await client.agent.services() == {}


async def test_a_successor_takes_over_the_service_of_a_dead_sidecar(client: RegistryClient) -> None:
    """The port may have changed."""
    for port in (8080, 8081):
        async with sidecar(client, local_port=port) as web:
            web.serves()
            await lookup_gives(client, ("web", HOST, port))


@pytest.mark.parametrize("id_", ["web", "web-1"])
async def test_the_registration_of_the_service_gives_way_to_another_one(
    client: RegistryClient, monkeypatch: pytest.MonkeyPatch, id_: str
) -> None:
    """The other registration keeps no check of the sidecar, and stays after its end."""
    monkeypatch.setattr(registrations, "INTERVAL_S", 0.01)
    async with sidecar(client, local_port=8080) as web:
        web.serves()
        await lookup_gives(client, ("web", HOST, 8080))
        await client.agent.register_service({**WEB, "ID": id_, "Address": "127.0.0.9"})

        async def gave_way() -> bool:
            checks = await client.agent.checks()
            return "raftreg-proxy-service:web" not in checks and web.registration.instance == id_

        await until("the sidecar's registration is gone", gave_way, poll_s=0.005)
        await web.registration.leave()
        await web.registration.withdraw()
    await lookup_gives(client, (id_, "127.0.0.9", 8080))


async def test_it_names_its_service_once_that_is_registered(
    client: RegistryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another instance of the service is not its own."""
    monkeypatch.setattr(registrations, "INTERVAL_S", 0.01)
    async with sidecar(client, local_port=8080) as web:
        web.serves()
        await web.told("web-sidecar-proxy")
        await client.agent.register_service({**WEB, "Port": 8081})
        await client.agent.register_service({**WEB, "ID": "web"})

        async def named() -> str | None:
            found = await client.agent.service("web-sidecar-proxy")
            return found and found["Proxy"].get("DestinationServiceID")

        assert await until("it serves the registered instance", named, poll_s=0.005) == "web"
