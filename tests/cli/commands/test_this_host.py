"""`raftreg maint` and `raftreg reload` against an agent with access control."""

import json

import pytest
from structlog.testing import capture_logs

from raftreg.client import RegistryClient
from raftreg.config import AccessSettings
from raftreg.model import NODE_MAINTENANCE
from tests.agent.process.test_reloading import agent
from tests.agent.registry import registry
from tests.cli.access.test_commands import Shell
from tests.server.access_rig import MANAGEMENT, token, turn_on
from tests.support.waiting import eventually, until

ACL = {"enabled": True, "tokens": {"agent": MANAGEMENT}}
WEB = {"name": "web", "id": "web-1", "port": 80, "token": MANAGEMENT}


@pytest.fixture
async def host(tmp_path):
    """A registry, its agent `n1` with the instance `web-1`, and commands for that agent."""
    async with registry(acl=AccessSettings(enabled=True, enforce=False)) as found:
        await turn_on(found)
        async with agent(found, tmp_path, acl=ACL, services=[WEB]) as (app, _):
            await eventually(lambda: found.machine.state.catalog.instances("web"))
            shell = Shell(f"127.0.0.1:{app.http_port}", tmp_path)
            shell.env["CONSUL_HTTP_TOKEN"] = MANAGEMENT
            with capture_logs():  # the log would get into the output of a command
                yield found, app, shell


async def test_maintenance_is_started_listed_and_ended(host):
    _, app, shell = host
    assert (await shell.run("maint")).err == "Nothing is in maintenance on this host.\n"
    ran = await shell.run("maint", "--enable", "--reason", "new kernel")
    assert ran.out == "n1 is in maintenance: discovery leaves its instances out.\n"
    assert NODE_MAINTENANCE in app.local.state.checks

    async def reason_is_shown() -> bool:
        return "new kernel" in (await shell.run("health", "--node", "n1")).out

    await until("the reason in `health`", reason_is_shown)
    assert "keeps its first reason" in (await shell.run("maint", "--enable", "--reason=b")).out
    await shell.row("maint", "--enable", "--service", "web-1")
    assert await shell.row("maint") == [
        {"service_id": None, "reason": "new kernel"},
        {"service_id": "web-1", "reason": ""},
    ]
    assert (await shell.run("maint", "--disable")).out == (
        "n1 is no longer in maintenance.\n"
        "Still in maintenance, until --disable --service ID: web-1.\n"
    )
    await shell.row("maint", "--disable", "--service", "web-1")
    assert await shell.row("maint") == []


async def test_the_token_of_a_service_changes_only_its_instances(host):
    found, _, shell = host
    shell.env["CONSUL_HTTP_TOKEN"] = await token(found, 'service "web" { policy = "write" }')
    ran = await shell.run("maint", "--enable", "--service", "web")
    assert (ran.code, "takes the ID of an instance: web-1" in ran.err) == (4, True)
    ran = await shell.run("maint", "--enable", "--service", "web-1")
    assert ran.out == "web-1 on n1 is in maintenance: discovery leaves it out.\n"
    assert (await shell.run("maint", "--enable")).code == 3
    assert (await shell.run("reload")).code == 3


async def test_unclear_command_lines_change_nothing(host):
    _, app, shell = host
    address = shell.env["RAFTREG_HTTP_ADDR"]
    for words in (
        "--enable --disable",
        "--reason x",
        "--service web-1",
        f"--enable --http-addr {address},{address}",
    ):
        assert (await shell.run("maint", *words.split())).code == 2, words
    assert not app.local.state.checks


async def test_a_reload_tells_what_has_changed_or_why_not(host, tmp_path):
    _, app, shell = host
    file = tmp_path / "conf" / "agent.json"
    services = [WEB | {"port": 81}, WEB | {"id": "web-2"}]
    file.write_text(
        json.dumps(json.loads(file.read_text()) | {"services": services, "domain": "x"})
    )
    ran = await shell.run("reload")
    assert (ran.code, ran.out.splitlines()[1:]) == (
        0,
        [
            "Added: service web-2.",
            "Changed: service web-1.",
            "Changed settings are not in force: dns.domain. Restart this process.",
        ],
    )
    file.write_text("{\n  oops")
    ran = await shell.run("reload")
    assert ran.code == 2
    assert str(file) in ran.err
    assert "line 2" in ran.err
    assert "stays in force" in ran.err
    assert set(app.local.state.services) == {"web-1", "web-2"}


async def with_second_host(found, minimum):
    """Register `web` on a host without a running agent, and write the service's minimum."""
    checks = [{"CheckID": "serfHealth", "Status": "passing"}]
    body = {"Node": "n2", "Address": "10.0.0.2", "Service": {"Service": "web"}, "Checks": checks}
    entry = {"Kind": "service-defaults", "Name": "web"}
    entry["Raftreg"] = {"Availability": {"HealthyMin": minimum}}
    async with RegistryClient([found.address], token=MANAGEMENT) as client:
        await client.request("PUT", "/v1/catalog/register", json=body)
        await client.request("PUT", "/v1/config", json=entry)


async def test_a_needed_host_is_refused_unless_forced(host):
    found, app, shell = host
    await with_second_host(found, 2)
    ran = await shell.run("maint", "--enable")
    assert (ran.code, NODE_MAINTENANCE in app.local.state.checks) == (9, False)
    assert "web would have 1 healthy instance, and needs 2." in ran.err
    assert (await shell.run("maint", "--enable", "--wait", "1ms")).code == 9
    assert (await shell.run("maint", "--enable", "--yes")).code == 0
    assert NODE_MAINTENANCE in app.local.state.checks


async def test_a_host_is_drained_and_brought_back_from_another_one(host):
    found, app, shell = host
    shell.env["RAFTREG_HTTP_ADDR"] = found.address
    await shell.row("maint", "--enable", "--node", "N1", "--reason", "disk")
    assert app.local.state.checks[NODE_MAINTENANCE].definition.notes == "disk"
    assert await shell.row("maint", "--node", "n1") == [{"service_id": None, "reason": "disk"}]
    ran = await shell.run("maint", "--disable", "--node", "n1", "--wait", "1m")
    assert (ran.code, NODE_MAINTENANCE in app.local.state.checks) == (0, False)
    assert (await shell.run("maint", "--enable", "--node", "n7")).code == 4


async def test_a_refusal_names_only_what_the_token_may_read(host):
    found, _, shell = host
    await with_second_host(found, 2)
    shell.env["CONSUL_HTTP_TOKEN"] = await token(found, 'node "n1" { policy = "write" }')
    ran = await shell.run("maint", "--enable")
    assert (ran.code, "web" in ran.err, "too few healthy instances" in ran.err) == (9, False, True)
    assert (await shell.run("maint", "--enable", "--node", "n2")).code == 3


async def test_a_script_ends_only_the_maintenance_with_its_reason(host):
    _, app, shell = host
    await shell.row("maint", "--enable", "--reason", "bad disk")
    assert (await shell.row("maint", "--disable", "--reason", "patch day"))["maintenance"]
    assert NODE_MAINTENANCE in app.local.state.checks
    assert not (await shell.row("maint", "--disable", "--reason", "bad disk"))["maintenance"]
    assert NODE_MAINTENANCE not in app.local.state.checks
