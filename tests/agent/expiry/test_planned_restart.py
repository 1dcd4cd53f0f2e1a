"""The agent's part of a planned restart."""

import asyncio
import os
from pathlib import Path
from signal import SIGINT, SIGTERM, SIGUSR2, Signals

import aiohttp
import pytest
from structlog.testing import capture_logs

from raftreg import config
from raftreg.config import AgentSettings
from raftreg.core.expiry.lease import restart_lease_s
from raftreg.model import SERF_HEALTH, Status
from raftreg.runtime.clock import ManualClock, new_id
from raftreg_agent.expiry import lease
from raftreg_agent.process.ending import Ending, ending_of
from raftreg_agent.registration.store import RESTART_NAME
from tests.agent.registration.test_saved_statuses import TTL, started
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.support.waiting import LIMIT_S, eventually


@pytest.mark.parametrize(
    ("number", "setting", "of_agent", "of_server"),
    [
        (SIGUSR2, True, Ending.RESTART, Ending.RESTART),
        (SIGTERM, None, Ending.LEAVE, Ending.STAY),
        (SIGTERM, False, Ending.RESTART, Ending.RESTART),
        (SIGTERM, True, Ending.LEAVE, Ending.LEAVE),
        (SIGINT, False, Ending.LEAVE, Ending.STAY),
    ],
)
def test_what_a_signal_does(
    number: Signals, setting: bool | None, of_agent: Ending, of_server: Ending
) -> None:
    for server, expected in ((False, of_agent), (True, of_server)):
        settings = AgentSettings(leave_on_terminate=setting, server=server)
        assert ending_of(number, settings) is expected


@pytest.mark.parametrize("value", [False, True])
def test_consuls_setting_is_read_without_a_warning(tmp_path: Path, value: bool) -> None:
    (file := tmp_path / "consul.hcl").write_text(
        f'node_name = "n"\nleave_on_terminate = {str(value).lower()}'
    )
    warnings: list[str] = []
    settings = config.load(
        AgentSettings,
        flags={},
        env={"RAFTREG_DATA_DIR": str(tmp_path / "data")},
        file=file,
        warn=warnings.append,
    )
    assert (settings.leave_on_terminate, warnings) == (value, [])


@pytest.mark.parametrize(("down_s", "status"), [(25, Status.PASSING), (31, Status.CRITICAL)])
async def test_a_ttl_check_outlasts_a_restart_within_its_lease(
    tmp_path: Path, down_s: float, status: Status
) -> None:
    clock = ManualClock()
    async with started(tmp_path, clock) as host:
        host.register(TTL)
        await host.beat()
        host.store.note_restart()
    os.utime(tmp_path / "data" / RESTART_NAME, (clock.wall(), clock.wall()))
    clock.advance(down_s)
    async with started(tmp_path, clock) as host:
        assert host.check.status is status


async def test_another_host_waits_for_the_name_while_the_extended_lease_lasts() -> None:
    async with registry() as found:
        catalog = found.machine.state.catalog
        async with running(agent_of(found, restart_lease_s=3600)) as first:
            await eventually(lambda: first.local.lease.renewals_total)
            await first.local.prepare_restart()
        assert restart_lease_s(catalog.check("n1", SERF_HEALTH)) == 3600
        async with running(agent_of(found, bind="127.0.0.2")) as second:
            claim = second.local.lease.claim
            claim._patience_s = 0.0
            for _ in range(3):
                assert not await claim.ask(second.local.node)
            assert claim.refusal is None
            await found.local.client.catalog.deregister("n1")
            await eventually(lambda: second.local.lease.renewals_total)


async def test_only_the_next_process_ends_the_extension() -> None:
    async with registry() as found:
        catalog = found.machine.state.catalog
        async with running(agent_of(found, node_id=(node_id := new_id()))) as first:
            await eventually(lambda: first.local.lease.renewals_total)
            await first.local.prepare_restart()
            await first.local.lease._request({}, LIMIT_S)  # as if a server had delayed it
            assert restart_lease_s(catalog.check("n1", SERF_HEALTH))
        async with running(agent_of(found, node_id=node_id)):
            await eventually(lambda: not restart_lease_s(catalog.check("n1", SERF_HEALTH)))


async def test_a_host_that_is_not_registered_reports_no_extension() -> None:
    async with registry() as found, running(agent_of(found)) as holder:
        await eventually(lambda: holder.local.lease.renewals_total)
        async with running(agent_of(found, bind="127.0.0.2")) as other:
            with capture_logs() as logs:
                await other.local.prepare_restart()
    assert [row["event"] for row in logs if "extended" in row["event"]] == ["lease_not_extended"]


async def test_a_restart_without_a_server_goes_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease, "EXTEND_DEADLINE_S", 0.05)
    async with running(AgentSettings(node="n1", http_port=0, dns_port=-1)) as app:
        with capture_logs() as logs:
            await app.local.prepare_restart()
    assert "lease_not_extended" in [row["event"] for row in logs]


async def test_a_forwarded_blocking_query_does_not_delay_the_stop() -> None:
    """It gets an error at once, and is not cut off after the time for requests in progress."""
    async with (
        registry() as found,
        aiohttp.ClientSession() as http,
        asyncio.TaskGroup() as tasks,
        running(agent_of(found)) as app,
    ):
        await found.local.client.kv.put("k", b"")
        index = found.machine.state.kv.rows["k"].modify_index

        async def ask() -> str:
            async with http.get(f"http://{app.http_address}/v1/kv/k?index={index}") as answer:
                return await answer.text()

        asking = tasks.create_task(ask())
        await eventually(lambda: app.forwarder.watches)
    assert asking.result() == "the agent is stopping"
