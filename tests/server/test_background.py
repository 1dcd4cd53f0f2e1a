"""A bug in a background task is logged, and the process goes on, unless safety needs its end."""

import asyncio
import pkgutil
import threading
from random import Random

import aiohttp
import pytest

from raftreg.config import AccessSettings, ServerSettings
from raftreg.config.processes import ExternalCheckSettings
from raftreg.core import commands
from raftreg.core.commands import KVOp, KVVerb, Register
from raftreg.model import Node
from raftreg.raft.api import Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime import background
from raftreg.runtime.background import finish_in_thread
from raftreg.runtime.clock import SystemClock
from raftreg.server.app import RegistryServer
from raftreg.server.machine import RegistryMachine
from raftreg_agent.checks import external
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running as agent_running
from tests.server.conftest import running
from tests.server.process_rig import server_process
from tests.support.waiting import eventually

OF_SERVERS = (
    "raftreg.server.access.reports:AccessReports.run",
    "raftreg.server.snapshots.backups:Backups.run",
    "raftreg.server.datacenters.remotes:Remotes.run",
    "raftreg.server.history.exchange:Exchange.run",
    "raftreg.server.mesh.call_records:CallRecords.run",
    "raftreg.server.chaos.dates:DateKeeper.run",
    "raftreg.server.chaos.leader:ChaosLeader.run",
    "raftreg.server.coordinates.updates:CoordinateQueue.run",
    "raftreg.server.cluster.disks:Disks.run",
    "raftreg.server.upkeep:Upkeep.run",
    "raftreg.server.rollout.leader:RolloutLeader.run",
    "raftreg.server.mesh.service_history:ServiceHistory.run",
    "raftreg_agent.checks.external:ExternalChecks.run",
    "raftreg_cli.processes:server_process._reload_on",
)
OF_BOTH = (
    "raftreg_agent.access.decisions:DnsIdentity.keep_fresh",
    "raftreg_agent.checks.alias:AliasChecks.run",
    "raftreg_agent.mesh.certificates:MeshCertificates.run",
    "raftreg_agent.chaos:HostChaos.run",
    "raftreg_agent.checks.scheduler:CheckScheduler.run",
    "raftreg_agent.coordinates:CoordinateKeeper.run",
    "raftreg_agent.expiry.lease:LeaseKeeper.run",
    "raftreg_agent.registration.host:Host.keep_clean",
    "raftreg_agent.mesh.reports:ReportForwarder.run",
    "raftreg_agent.registration.persistence:RegistrationPersistence.run",
    "raftreg_agent.registration.registrar:Registrar.run",
    "raftreg_agent.access.tokens:ProcessTokens.run",
)
OF_AGENTS = (
    "raftreg_agent.access.host_rights:HostRights.report",
    "raftreg.remote.view.saved_view:SavedView.run",
    "raftreg.remote.servers:ServerFinder.run",
    "raftreg.remote.view.catalog_view:CatalogView.run",
)
EXTERNAL = ExternalCheckSettings(enabled=True)


class Bug:
    """Replaces a function, "module:owner.name", by one that raises an error in its first calls."""

    def __init__(self, monkeypatch, place, times=1):
        self.calls = 0
        owner, _, name = place.rpartition(".")
        owner = pkgutil.resolve_name(owner)
        original = getattr(owner, name)

        def failing(*args, **options):
            self.calls += 1
            if self.calls <= times:
                raise KeyError("a bug")
            return original(*args, **options)

        monkeypatch.setattr(owner, name, failing)


@pytest.fixture(autouse=True)
def _quick_restarts(monkeypatch):
    monkeypatch.setattr(background, "RESTART_AFTER_S", 0.001)


async def put(http, path, **options):
    async with http.put(f"/v1/{path}", **options) as response:
        assert response.status == 200, await response.text()


@pytest.mark.parametrize("loop", [*OF_SERVERS, *OF_BOTH])
async def test_a_failing_loop_of_a_server_starts_again(loop, monkeypatch, tmp_path, whole_log):
    bug = Bug(monkeypatch, loop, times=2)
    async with server_process(tmp_path, external_checks=EXTERNAL) as (parts, http):
        await eventually(lambda: bug.calls > 2)
        await put(http, "agent/service/register", json={"Name": "web"})
        await eventually(lambda: parts.catalog().instances("web"))
    assert "background_loop_failed" in whole_log.text


@pytest.mark.parametrize(
    "place", [*OF_AGENTS, *OF_BOTH, "raftreg.remote.view.catalog_view:CatalogView._take_deltas"]
)
async def test_a_failing_loop_of_an_agent_starts_again(place, monkeypatch, tmp_path, whole_log):
    async with registry() as found:
        bug = Bug(monkeypatch, place)
        async with (
            agent_running(agent_of(found, data_dir=str(tmp_path))) as app,
            aiohttp.ClientSession(f"http://{app.http_address}") as http,
        ):
            await eventually(lambda: bug.calls > 1)
            await put(http, "agent/service/register", json={"Name": "web"})
            await eventually(lambda: app.view.catalog.instances("web"))
    assert "background_loop_failed" in whole_log.text


async def test_an_agent_loses_no_change_to_a_bug(monkeypatch):
    """Neither a registration on its way to the servers, nor a change on its way to the view."""
    async with (
        registry() as found,
        agent_running(agent_of(found)) as app,
        aiohttp.ClientSession(f"http://{app.http_address}") as http,
    ):
        await eventually(lambda: "n1" in app.view.catalog.nodes and app.local.ledger.settled)
        resets = app.view.resets_total
        Bug(monkeypatch, "raftreg_agent.registration.registrar:Registrar._encode")
        Bug(monkeypatch, "raftreg.remote.view.catalog_view:CatalogView._take_deltas")
        await put(http, "agent/service/register", json={"Name": "web"})
        await eventually(lambda: app.view.catalog.instances("web"))
        assert app.view.resets_total > resets


async def test_a_check_goes_on_after_a_bug_with_its_result(monkeypatch, tmp_path):
    Bug(monkeypatch, "raftreg_agent.registration.host:Host._observed")
    expiry = Bug(monkeypatch, "raftreg_agent.registration.host:Host._expired")
    async with server_process(tmp_path) as (parts, http):
        probe = {"Name": "probe", "TCP": parts.settings.local_http, "Interval": "1s"}
        for check in ({"Name": "ttl", "TTL": "10ms"}, probe):
            await put(http, "agent/check/register", json=check)
        await eventually(lambda: expiry.calls)
        await eventually(lambda: _passes(parts, "s1", "probe"))


@pytest.mark.parametrize("part", ["_assign", "_write"])
async def test_external_checks_go_on_after_a_bug(part, monkeypatch, tmp_path):
    monkeypatch.setattr(external, "TICK_S", 0.01)
    bug = Bug(monkeypatch, f"raftreg_agent.checks.external:ExternalChecks.{part}")
    async with server_process(tmp_path, external_checks=EXTERNAL) as (parts, http):
        definition = {"TCP": parts.settings.local_http, "Interval": "1s"}
        body = {
            "Node": "printer",
            "Address": "127.0.0.1",
            "NodeMeta": {"external-node": "true"},
            "Check": {"CheckID": "probe", "Name": "probe", "Definition": definition},
        }
        await put(http, "catalog/register", json=body)
        await eventually(lambda: bug.calls > 1)
        await eventually(lambda: _passes(parts, "printer", "probe"))


def _passes(parts, node, check_id):
    check = parts.catalog().check(node, check_id)
    return check is not None and check.status.value == "passing"


async def test_a_bug_in_the_first_entries_does_not_keep_access_control_off(monkeypatch, whole_log):
    Bug(monkeypatch, "raftreg.server.config.bootstrap_entries:BootstrapEntries.write", times=10**9)
    async with running(SystemClock(), acl=AccessSettings(enabled=True, enforce=False)) as api:
        await eventually(lambda: api.machine.state.acl.is_on)
    assert "background_loop_failed" in whole_log.text


async def test_a_server_that_can_not_turn_access_control_on_stays_closed(monkeypatch, whole_log):
    Bug(monkeypatch, "raftreg.server.access.upkeep:AccessUpkeep.next_command", times=10**9)
    async with running(SystemClock(), acl=AccessSettings(enabled=True, enforce=True)) as api:
        await eventually(lambda: "background_loop_failed" in whole_log.text)
        assert (await api.ask("PUT", "/v1/kv/a"))[0] == 500
        assert await api.json("GET", "/v1/status/leader")


async def test_a_bug_in_a_task_of_the_fast_path_ends_only_that_task(monkeypatch, whole_log):
    bug = Bug(monkeypatch, "raftreg.server.fastpath:writes.send_written")
    async with running(SystemClock()) as api, asyncio.TaskGroup() as tasks:
        unanswered = tasks.create_task(api.ask("PUT", "/v1/kv/a", data=b"1"))
        await eventually(lambda: bug.calls)
        unanswered.cancel()
        assert await api.json("PUT", "/v1/kv/a", data=b"2") is True
    assert "background_task_failed" in whole_log.text


async def test_a_failing_listener_rebuilds_what_it_derives(monkeypatch, whole_log):
    """The feed has missed a change, so agents get the whole content again."""
    async with registry() as found, agent_running(agent_of(found)) as app:
        await eventually(lambda: "n1" in app.view.catalog.nodes and app.local.ledger.settled)
        Bug(monkeypatch, "raftreg.server.view:ViewFeed._entries_of")
        await found.server.write(Register(node=Node(name="new", address="10.0.0.2")))
        await eventually(lambda: "new" in app.view.catalog.nodes)
    assert "listener_failed" in whole_log.text


def test_a_listener_that_can_not_rebuild_stops_the_server():
    machine = RegistryMachine()
    machine.on_change(lambda *_: {}["a bug"])
    machine.apply(commands.encode(KVOp(verb=KVVerb.SET, key="a", value=b"")), 0)
    with pytest.raises(KeyError):
        machine.entry_applied(1)


@pytest.mark.parametrize(
    "loop",
    ["leases.Leases", "renewals.RenewalQueue", "keys.KeyExpiry", "external_ttl.ExternalTtls"],
)
async def test_a_server_that_can_not_end_leases_stops(loop, monkeypatch):
    """Else dead hosts would keep their locks, and stay in discovery."""

    async def run(*_):
        raise KeyError("a bug")

    monkeypatch.setattr(f"raftreg.server.expiry.{loop}.run", run)
    clock, machine = SystemClock(), RegistryMachine()
    replica = InMemoryReplica(Server(id="1", name="s1", address="127.0.0.1:8300"), machine, clock)
    settings = ServerSettings(node="s1", data_dir="unused")
    server = RegistryServer(settings, replica, machine, clock, Random(1))
    await replica.start()
    with pytest.RaisesGroup(KeyError, flatten_subgroups=True):
        await server.parts.run()


async def test_a_cancelled_write_ends_before_the_next_one_begins():
    began, may_end, ended = threading.Event(), threading.Event(), []

    def write():
        began.set()
        may_end.wait()
        ended.append(True)

    async with asyncio.TaskGroup() as tasks:
        writing = tasks.create_task(finish_in_thread(write))
        await eventually(began.is_set)
        writing.cancel()
        for _ in range(10):
            await asyncio.sleep(0)
        still_waits = not writing.done()
        may_end.set()
    assert still_waits
    assert ended
    assert writing.cancelled()
