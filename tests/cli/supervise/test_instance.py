"""An instance belongs to one `raftreg run`: its owner against a real agent, in virtual time."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from raftreg.client.api import RegistryClient
from raftreg.client.liveness.program_check import FAILED, PROGRAM, RUNNING
from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.model import Status
from raftreg.problems.installation import Installation
from raftreg.runtime.clock import ManualClock
from raftreg_agent.registration import persistence
from raftreg_cli.commands.definition import ServiceOptions
from raftreg_cli.supervise.instance import Instance
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running, servers, settings_for
from tests.server.access_rig import MANAGEMENT, token, turn_on
from tests.support.ports import free_port
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")


@pytest.fixture
async def settings(tmp_path):
    async with servers() as (server,):
        yield settings_for(
            server, data_dir=str(tmp_path), http_port=free_port(), renew_s=5.0, lease_ttl_s=60.0
        )


@asynccontextmanager
async def owner(settings, port=0, secret=None, no_check=True):
    """Run the owner of a running program. It dies at the end of the block."""
    address = f"127.0.0.1:{settings.http_port}"
    async with RegistryClient([address], token=secret) as client, asyncio.TaskGroup() as tasks:
        service = ServiceOptions(name="web", port=port, no_check=no_check, interval_s=3600)
        instance = Instance(client, service)
        instance.report(RUNNING)
        loops = tasks.create_task(instance.keep()), tasks.create_task(instance.hold())
        yield instance
        for each in loops:
            each.cancel()


async def add_sidecar(app, owner_id):
    body = {"Name": "web-sidecar-proxy", "Kind": "connect-proxy", "Port": 1}
    body["Proxy"] = {"DestinationServiceName": "web", "Config": {PROGRAM: owner_id}}
    body["Check"] = {"TTL": "10s", "Status": "passing"}
    async with RegistryClient([app.http_address]) as client:
        await client.agent.register_service(body)


def passing(app):
    """Return the ports of the healthy instances by id."""
    state = app.local.state
    rows = state.service_rows().values()
    return {row.id: row.port for row in rows if state.health_of(row.id)[0] is Status.PASSING}


@pytest.mark.parametrize("ports", [(81, 82), (0, 0)])
@pytest.mark.parametrize("later_s", [0, 12])
async def test_overlapping_programs_are_two_instances(settings, ports, later_s):
    async with running(settings) as app, owner(settings, ports[0]) as old:
        await asyncio.sleep(later_s)
        async with owner(settings, ports[1]) as new:
            await asyncio.sleep(12)
            assert set(passing(app)) == {"web", "web.2"}
            await old.deregister()
            assert passing(app) == {new.id: ports[1]}


async def test_a_restart_after_a_kill_keeps_the_id_and_nothing_stays(settings):
    async with running(settings) as app:
        for _ in range(2):
            async with owner(settings, 81) as instance:
                await asyncio.sleep(3)
                assert (instance.id, passing(app)) == ("web", {"web": 81})
        await asyncio.sleep(125)
        assert not app.local.state.services


@pytest.mark.parametrize("is_own", [True, False])
async def test_a_kill_removes_the_instance_and_its_own_sidecar(settings, is_own):
    async with running(settings) as app:
        async with owner(settings) as instance:
            await add_sidecar(app, instance.owner.check_id if is_own else "")
            await asyncio.sleep(3)
        await asyncio.sleep(2)
        assert list(app.local.state.services) == ([] if is_own else ["web-sidecar-proxy"])


async def test_a_restart_of_the_agent_keeps_the_instance(settings):
    async with owner(settings):
        async with running(settings) as app:
            await eventually(lambda: passing(app))
        await asyncio.sleep(10)
        async with running(settings) as app:
            for _ in range(80):
                assert passing(app) == {"web": 0}
                await asyncio.sleep(0.5)


async def test_a_pause_of_the_agent_keeps_the_instance(settings):
    clock = ManualClock()
    async with running(settings, clock=clock) as app, owner(settings) as instance:
        await add_sidecar(app, instance.owner.check_id)
        await asyncio.sleep(3)
        clock.advance(600)
        app.local.host.scheduler.step()
        assert passing(app) == {"web": 0, "web-sidecar-proxy": 1}
        clock.advance(10)  # the sidecar stays silent
        app.local.host.scheduler.step()
        assert passing(app) == {"web": 0}


async def test_only_the_owner_holds_an_instance_and_it_needs_no_token_for_that():
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
    async with registry() as found:
        await turn_on(found)
        secret = await token(found, 'service "web" { policy = "write" }')
        settings = agent_of(found, acl=acl, http_port=free_port())
        async with (
            running(settings) as app,
            RegistryClient([app.http_address], token=MANAGEMENT) as admin,
        ):
            async with owner(settings, secret=secret) as instance:
                await eventually(lambda: passing(app))
                own = await admin.request("GET", "/v1/acl/token/self", params={"token": secret})
                await admin.request("DELETE", f"/v1/acl/token/{own.json()['AccessorID']}")
                await asyncio.sleep(70)
                assert passing(app) == {"web": 0}
                path = f"/v1/agent/check/hold/{instance.owner.check_id}"
                assert (await admin.request("PUT", path)).json() is False
            await eventually(lambda: not app.local.state.services)


async def test_a_reboot_does_not_bring_a_dead_program_back(settings, monkeypatch):
    async with owner(settings, 81), running(settings) as app:
        await eventually(lambda: passing(app))
    monkeypatch.setattr(persistence, "boot_id", lambda: "next")
    async with running(settings) as app:
        assert (list(app.local.state.services), passing(app)) == (["web"], {})
        async with owner(settings, 82):
            await eventually(lambda: passing(app) == {"web": 82})


async def test_each_process_is_probed_anew_and_soon(settings):
    port = free_port()
    async with running(settings) as app, owner(settings, port, no_check=False) as instance:
        await asyncio.sleep(12)
        assert not passing(app)
        async with await asyncio.start_server(lambda _, out: out.close(), "127.0.0.1", port):
            await eventually(lambda: passing(app))
        for output in (FAILED, RUNNING):
            instance.report(output)
            await instance.reported()
            assert not passing(app)


async def test_an_outdated_owner_is_a_warning_until_it_ends(settings, tmp_path, monkeypatch):
    monkeypatch.setattr(Installation, "own", Installation(tmp_path / "raftreg"))
    async with running(settings) as app:

        def found():
            return [(it.code, it.warning) for it in app.local.problems.all() if it.part == "web"]

        async with owner(settings):
            await asyncio.sleep(3)
            assert not found()
            (tmp_path / "raftreg").touch()
            await asyncio.sleep(21)
            assert found() == [("process_outdated", True)]
        await eventually(lambda: not found())
