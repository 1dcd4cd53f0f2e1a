"""An agent with the real server, and the agent inside a server process."""

import asyncio
from pathlib import Path
from typing import Any

import aiohttp
import consul
import pytest

from raftreg.errors import NotProposed
from raftreg.model import Status
from raftreg.schema.catalog.service_definition import service_definition
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_a_host_that_dies_turns_critical_and_comes_back(eventually: Any) -> None:
    """The lease runs out in its time; a renewal brings the host back without a new sync."""
    async with registry(lease_ttl_s=1.0) as found:
        async with running(agent_of(found, lease_ttl_s=1.0)):
            await eventually(lambda: found.status("n1") is Status.PASSING)
        await eventually(lambda: found.status("n1") is Status.CRITICAL)
        async with running(agent_of(found, lease_ttl_s=1.0)):
            await eventually(lambda: found.status("n1") is Status.PASSING)


async def test_a_quiet_agent_sends_one_sync_and_then_renewals(eventually: Any) -> None:
    """Digests of agent and leader agree, so nothing is written while nothing changes."""
    async with registry() as found, running(agent_of(found)) as app:
        await eventually(lambda: app.local.lease.renewals_total >= 5)
        await eventually(lambda: found.local.lease.renewals_total >= 5)
        catalog = found.machine.state.catalog
        everything = (("nodes", ""), ("instances", ""), ("check-state", ""))
        index = catalog.last_change(everything)
        renewed = app.local.lease.renewals_total
        await eventually(lambda: app.local.lease.renewals_total >= renewed + 5)
        assert catalog.last_change(everything) == index
        assert app.local.registrar.syncs_total == 1


async def test_health_shows_how_often_a_check_runs(eventually: Any) -> None:
    """The catalog has interval and timeout, and not the definition, which may hold secrets."""
    check = {"TCP": "127.0.0.1:1", "Interval": "90s"}
    async with (
        registry() as found,
        running(agent_of(found)) as app,
        aiohttp.ClientSession(f"http://{app.http_address}") as session,
    ):
        await eventually(lambda: found.status("n1") is Status.PASSING)
        body = {"Name": "web", "Check": check}
        async with session.put("/v1/agent/service/register", json=body) as answer:
            assert answer.status == 200
        async with session.get("/v1/health/checks/web") as answer:
            (shown,) = await answer.json()
        assert (shown["Interval"], shown["Timeout"], shown["Definition"]) == ("1m30s", "10s", {})


async def test_a_server_is_found_by_its_own_service(eventually: Any) -> None:
    """`consul` names the servers; the server's agent does not show it as a service of its own."""
    async with registry() as found, aiohttp.ClientSession() as session:
        await eventually(lambda: found.status("s1") is Status.PASSING)
        base = f"http://{found.address}/v1"
        async with session.get(f"{base}/catalog/service/consul") as answer:
            assert [row["ServicePort"] for row in await answer.json()] == [8300]
        async with session.get(f"{base}/agent/services") as answer:
            assert await answer.json() == {}
        async with session.get(f"{base}/agent/members") as answer:
            (member,) = await answer.json()
            assert member["Tags"]["role"] == "consul"
        async with session.put(f"{base}/agent/service/deregister/consul") as answer:
            assert answer.status == 400
        async with session.get(f"{base}/agent/metrics?format=prometheus") as answer:
            assert "raftreg_agent_services 1.0" in await answer.text()
        async with session.put(f"{base}/agent/nothing") as answer:
            assert answer.status == 404


@pytest.mark.parametrize("at", ["agent", "server"])
async def test_a_stock_client_works(at: str) -> None:
    """py-consul registers, discovers, watches, locks and uses KV, at an agent and at a server."""
    async with registry() as found, running(agent_of(found)) as app:
        address = app.http_address if at == "agent" else found.address
        host, _, port = address.partition(":")
        await asyncio.to_thread(use_stock_client, host, int(port), "n1" if at == "agent" else "s1")


def use_stock_client(host: str, port: int, node: str) -> None:
    """Use the agent with py-consul."""
    client = consul.Consul(host=host, port=port)
    try:
        assert client.agent.service.register(
            "web", service_id="w1", port=80, tags=["a"], check=consul.Check.ttl("30s")
        )
        index, entries = client.health.service("web", passing=True)
        assert entries == []
        assert client.agent.check.ttl_pass("service:w1")
        index, entries = client.health.service("web", index=index, wait="10s", passing=True)
        assert [entry["Service"]["ID"] for entry in entries] == ["w1"]
        assert entries[0]["Node"]["Node"] == node
        assert client.kv.put("a/b c", "v")
        assert client.kv.get("a/b c")[1]["Value"] == b"v"
        session = client.session.create(ttl=10)
        assert client.kv.put("lock", "me", acquire=session)
        assert client.kv.get("lock")[1]["Session"] == session
        assert client.session.destroy(session)
        assert client.agent.maintenance(True, "paint")
        assert client.health.service("web", passing=True)[1] == []
        assert client.agent.maintenance(False)
        assert client.agent.service.deregister("w1")
        assert client.health.service("web")[1] == []
        assert node in [member["Name"] for member in client.agent.members()]
        assert client.status.leader()
    finally:
        client.http.session.close()


async def test_who_changes_configuration_is_known_behind_an_agent() -> None:
    """The name and the message go along, and the address is the client's."""
    entry = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
    said = {"X-Raftreg-Author": "ann", "X-Raftreg-Message": "why"}
    async with (
        registry() as found,
        running(agent_of(found)) as app,
        aiohttp.ClientSession(f"http://{app.http_address}") as session,
    ):
        async with session.put("/v1/config", json=entry, headers=said) as answer:
            assert await answer.json() is True
        path = "/v1/mesh/config/service-defaults/web/versions"
        async with session.get(path) as answer:
            (version,) = await answer.json()
    seen = [version[field] for field in ("Author", "Message", "Address")]
    assert seen == ["ann", "why", "127.0.0.1"]


async def test_snapshots_pass_through_an_agent() -> None:
    """Saved and restored in a stream, whatever their size."""
    async with (
        registry() as found,
        running(agent_of(found)) as app,
        aiohttp.ClientSession() as session,
    ):
        base = f"http://{app.http_address}/v1"
        async with session.put(f"{base}/kv/k", data=b"before") as answer:
            assert await answer.json() is True
        async with session.get(f"{base}/snapshot") as answer:
            assert answer.status == 200
            snapshot = await answer.read()
        async with session.put(f"{base}/kv/k", data=b"after") as answer:
            assert await answer.json() is True
        async with session.put(f"{base}/snapshot", data=snapshot) as answer:
            assert answer.status == 200, await answer.text()
        async with session.get(f"{base}/kv/k?raw") as answer:
            assert await answer.read() == b"before"
        async with session.put(f"{base}/snapshot", data=b"garbage") as answer:
            assert answer.status >= 400


async def test_a_renamed_host_with_a_new_address(tmp_path: Path, eventually: Any) -> None:
    """Another name and address under the same data directory: the old row is gone, no clean-up."""
    async with registry(lease_ttl_s=1.0) as found:
        nodes = found.machine.state.catalog.nodes
        async with running(agent_of(found, lease_ttl_s=1.0, data_dir=str(tmp_path))):
            await eventually(lambda: "n1" in nodes)
        renamed = agent_of(
            found, lease_ttl_s=1.0, node="n2", advertise="10.9.9.9", data_dir=str(tmp_path)
        )
        async with running(renamed):
            await eventually(lambda: "n2" in nodes)
            assert "n1" not in nodes
            assert nodes["n2"].address == "10.9.9.9"


async def test_a_stop_answers_the_registrations_that_wait_for_a_server(
    eventually: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their wait would otherwise delay the stop, and end with a closed connection."""
    monkeypatch.setattr("raftreg_agent.registration.requests.SYNC_WAIT_S", 3600.0)
    async with (
        registry() as found,
        aiohttp.ClientSession() as session,
        asyncio.TaskGroup() as tasks,
        running(agent_of(found)) as app,
    ):
        await app.view.ready.wait()
        await eventually(lambda: app.local.lease.held)
        monkeypatch.setattr(app.local.registrar, "step", asyncio.Event().wait)
        url = f"http://{app.http_address}/v1/agent/service/register"
        put = tasks.create_task(session.put(url, json={"Name": "web"}))
        await eventually(lambda: "web" in app.local.state.services)
    assert put.result().status == 200


async def test_a_registration_during_a_stop_is_kept_only_if_it_succeeds(tmp_path: Path) -> None:
    """One begins just before the stop, the other just after it."""
    before, after = (service_definition({"Name": name}, node="n1") for name in ("before", "after"))
    async with registry() as found:
        settings = agent_of(found, data_dir=str(tmp_path))
        async with running(settings) as app, asyncio.TaskGroup() as tasks:
            tasks.create_task(app.local.stop())
            tasks.create_task(
                app.local.requests.start_registration(before, replace_checks=False, token="")
            )
            await asyncio.sleep(0)
            with pytest.raises(NotProposed):
                await app.local.requests.register_service(after)
        async with running(settings) as app:
            assert set(app.local.state.services) == {"before"}


async def test_a_status_that_a_stopping_agent_refuses_is_not_set() -> None:
    """A heartbeat with the same status still counts."""
    web = {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}
    async with registry() as found, running(agent_of(found)) as app:
        await app.local.requests.register_service(service_definition(web, node="n1"))
        await app.local.stop()
        await app.local.requests.set_check_status("service:web", Status.PASSING, "")
        with pytest.raises(NotProposed):
            await app.local.requests.set_check_status("service:web", Status.CRITICAL, "")
        assert app.local.state.checks["service:web"].machine.status is Status.PASSING
