"""The registry takes an instance with its checks or not at all, and always learns of a failure."""

import json

import pytest

from raftreg.config import AccessSettings
from raftreg.model import Status, worst_status
from raftreg.server.limits.quota import RESERVE_SHARE
from tests.agent.access.test_decisions import NODE_N1, WRITE_WEB, agent
from tests.agent.registration.test_limits import REGISTER, put
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import MANAGEMENT, token, turn_on
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")

LONG = "x" * 4000


def web(check_id="c", status="passing", notes="", **fields):
    check = {"CheckID": check_id, "TTL": "1h", "Status": status, "Notes": notes}
    return {"Name": "web", "Port": 80, "Check": check, **fields}


def stored(found):
    """Return the statuses of the instance's checks in the registry; None without the instance."""
    catalog = found.machine.state.catalog
    checks = {row.check_id: row.status.value for row in catalog.checks_of("n1") if row.service_id}
    return checks if catalog.service("n1", "web") else None


class _Host:
    def __init__(self, found, app):
        self.found, self.app = found, app

    def leave_room(self, size_bytes):
        limit_bytes = self.found.machine.state.size_bytes + size_bytes
        self.found.server.context.quota._setting_bytes = int(limit_bytes / (1 + RESERVE_SHARE))

    async def accepted(self, path, body=None):
        assert await put(self.app.http_address, path, body) == (200, "")

    async def refused(self, path, body=None):
        status, text = await put(self.app.http_address, path, body)
        assert (status, "the store is full" in text) == (500, True)

    async def mark(self, verb, check_id):
        await self.accepted(f"/v1/agent/check/{verb}/{check_id}")


FULL = -1000


@pytest.fixture
async def host():
    async with registry() as found, running(agent_of(found)) as app:
        await eventually(lambda: found.status("n1") and app.local.registrar.quiet)
        yield _Host(found, app)


async def test_a_check_stays_until_its_replacement_is_accepted(host):
    await host.accepted(REGISTER, web(status="critical"))
    host.leave_room(FULL)
    await host.refused(REGISTER + "?replace-existing-checks", web("longer", "critical", LONG))
    assert stored(host.found) == {"c": "critical"}
    await host.mark("pass", "longer")
    assert stored(host.found) == {"c": "passing"}
    host.leave_room(1 << 20)
    await host.app.local.host.clean_up()
    await eventually(lambda: not host.app.local.ledger.refused)
    assert stored(host.found) == {"longer": "passing"}


async def test_a_replacement_of_the_same_size_needs_no_room(host):
    await host.accepted(REGISTER, web("c", "critical"))
    host.leave_room(FULL)
    await host.accepted(REGISTER + "?replace-existing-checks", web("d", "critical"))
    assert stored(host.found) == {"d": "critical"}


@pytest.mark.parametrize("note", ["down", LONG], ids=["short", "beyond the room for outputs"])
async def test_a_check_whose_change_is_refused_still_fails(host, note):
    await host.accepted(REGISTER, web())
    host.leave_room(FULL)
    await host.refused(REGISTER, web(notes=LONG))
    await host.mark("fail", f"c?note={note}")
    row = host.found.machine.state.catalog.check("n1", "c")
    assert (row.status, row.notes, row.output) == (Status.CRITICAL, "", note * (note != LONG))


@pytest.mark.parametrize("of", ["the instance", "its sidecar"])
async def test_an_instance_is_not_stored_without_its_check(host, of):
    host.leave_room(2000)
    body = web("c", "critical", LONG)
    if of == "its sidecar":
        body = {"Name": "db", "Port": 1, "Connect": {"SidecarService": {"Check": body["Check"]}}}
    await host.refused(REGISTER, body)
    assert {row.id for row in host.found.machine.state.catalog.services_of("n1")} <= {"db"}


async def test_a_refused_check_fails_its_instance_until_it_is_deregistered(host):
    await host.accepted(REGISTER, web())
    host.leave_room(FULL)
    await host.refused("/v1/agent/check/register", {"Name": "d", "ServiceID": "web", "TTL": "1h"})
    assert stored(host.found) == {"c": "critical"}
    await host.mark("deregister", "d")
    assert stored(host.found) == {"c": "passing"}
    assert not host.app.local.ledger.refused


async def test_an_instance_that_has_moved_is_not_offered_at_its_former_port(host):
    await host.accepted(REGISTER, web())
    host.leave_room(FULL)
    await host.refused(REGISTER, web(Port=8080))
    assert stored(host.found) == {"c": "critical"}


@pytest.mark.parametrize("path", ["maintenance", "service/maintenance/web"])
async def test_maintenance_works_in_a_full_store(host, path):
    await host.accepted(REGISTER, web(notes=LONG))
    host.leave_room(FULL)
    for enable, status in (("true", Status.CRITICAL), ("false", Status.PASSING)):
        await host.accepted(f"/v1/agent/{path}?enable={enable}")
        assert worst_status(host.found.machine.state.catalog.checks_of("n1")) is status


async def test_failures_are_stored_after_a_restart_with_rows_that_do_not_fit(tmp_path):
    async with registry() as found:
        async with running(agent_of(found, data_dir=str(tmp_path))) as app:
            host = _Host(found, app)
            await host.accepted(REGISTER, web())
            host.leave_room(FULL)
            await host.refused(REGISTER, web(notes=LONG))
        larger = agent_of(found, data_dir=str(tmp_path), node_meta={"rack": "r" * 100})
        async with running(larger) as app:
            await eventually(lambda: app.local.ledger.refused and app.local.registrar.quiet)
            assert stored(found) == {"c": "passing"}
            await _Host(found, app).mark("fail", "c")
            assert stored(found) == {"c": "critical"}


@pytest.mark.parametrize("full", [False, True])
async def test_a_missing_permission_refuses_a_change_as_a_whole(tmp_path, full):
    file = tmp_path / "web.json"
    async with registry(acl=AccessSettings(enabled=True, enforce=False)) as found:
        await turn_on(found)
        own = await token(found, NODE_N1 + WRITE_WEB, "n1")
        file.write_text(json.dumps({"service": web()}))
        async with agent(found, own, config_dir=str(tmp_path)) as (app, http):
            await eventually(lambda: stored(found))
            await token(found, NODE_N1, "n1")
            for enable, count in (("true", 2), ("false", 1)):
                await http("PUT", f"agent/service/maintenance/web?enable={enable}", MANAGEMENT)
                assert len(stored(found)) == count
            file.write_text(json.dumps({"service": web("d", "critical")}))
            await app.local.reload()
            app.local.ledger.full = full
            await eventually(lambda: app.local.ledger.refused and app.local.registrar.quiet)
            assert stored(found) == {"c": "critical"}
            await token(found, NODE_N1 + WRITE_WEB, "n1")
            await eventually(lambda: stored(found) == {"d": "critical"})
