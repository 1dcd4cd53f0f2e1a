"""Audit mode lists what agents need at their next start, until they have it."""

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from raftreg.config import AccessSettings
from raftreg.core.access.records import Mode
from raftreg.model import Status
from raftreg.server.access import reports
from raftreg_agent.access import host_rights
from raftreg_agent.access.tokens import TokenKind
from tests.agent.registry import Registry, registry
from tests.cli.access.test_commands import Shell
from tests.cli.status.test_hosts import LEASE, NODE_N1, host, no_log, shell_at, until_codes  # noqa: F401 (a fixture)
from tests.server.access_rig import MANAGEMENT, token, turn_on
from tests.support.waiting import eventually

WEB = {"name": "web", "check": {"ttl": "1h"}}


@pytest.fixture
async def found(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Registry]:
    """Run a server in audit mode."""
    monkeypatch.setattr(host_rights, "GATHER_S", 0.01)
    monkeypatch.setattr(reports, "MENDED_WAIT_S", 0.0)
    async with registry(acl=AccessSettings(enabled=True, enforce=False), **LEASE) as made:
        await turn_on(made, Mode.AUDIT)
        yield made


async def until_listed(shell: Shell, *expected: tuple[str, str, str]) -> None:
    """Wait until the denials have exactly these sources, permissions and names."""

    async def are_listed() -> bool:
        rows = await shell.row("acl", "denials")
        listed = [(r["TokenFrom"], f"{r['Resource']}:{r['Access']}", r["Name"]) for r in rows]
        return listed == list(expected)

    await eventually(are_listed)


async def test_an_empty_list_means_that_a_restart_loses_nothing(
    found: Registry, tmp_path: Path
) -> None:
    """The agent registers without a token, gets one, and at last one for its service."""
    file = tmp_path / "web.json"
    file.write_text(json.dumps({"service": WEB}))
    admin, catalog = shell_at(found.address), found.machine.state.catalog
    of_web = ("registration", "service:write", "web")
    async with host(found, config_dir=str(tmp_path)) as (app, _):
        await until_listed(
            admin, ("agent", "node:write", "n1"), ("agent", "service:read", ""), of_web
        )
        await until_codes(app, "token_insufficient", "registration_at_risk")
        own = await token(found, NODE_N1, "n1")
        await app.local.tokens.put(TokenKind.AGENT, own)
        await until_listed(admin, of_web)
        assert "next start" in (await admin.run("acl", "denials", "--clear")).out
        refused = await admin.run("acl", "enforce", "--yes")
        assert (refused.code, "agent n1 would lose registrations" in refused.err) == (5, True)

        secret = await token(found, 'service "web" { policy = "write" }', "web")
        file.write_text(json.dumps({"service": WEB | {"token": secret}}))
        await app.local.reload()
        await until_listed(admin)
        assert await admin.row("acl", "enforce") == {"Mode": "enforce"}
        await until_codes(app)
        await app.local.leave()
    assert not catalog.instances("web")
    async with host(found, own, config_dir=str(tmp_path)):
        await eventually(lambda: catalog.instances("web"))
        await until_listed(admin)


async def test_enforcement_can_be_forced(found: Registry, tmp_path: Path) -> None:
    """Then the host warns of the service that it will lose, with that of its sidecar."""
    meshed = {"name": "web", "port": 80, "connect": {"sidecar_service": {}}}
    (tmp_path / "web.json").write_text(json.dumps({"service": meshed}))
    own = await token(found, NODE_N1, "n1")
    async with host(found, own, config_dir=str(tmp_path)) as (app, admin):
        names = ("web", "web-sidecar-proxy")
        await until_listed(admin, *(("registration", "service:write", name) for name in names))
        await eventually(lambda: app.local.registrar.quiet)
        assert await admin.row("acl", "enforce", "--force") == {"Mode": "enforce"}
        await eventually(lambda: app.access.authorizer.mode is Mode.ENFORCE)
        (warning,) = app.local.problems.all()
        assert "of this agent, the registry may refuse web, web-sidecar-proxy" in warning.fact


async def test_a_host_that_has_left_does_not_prevent_enforcement(found: Registry) -> None:
    admin = shell_at(found.address)
    async with host(found) as (app, _):
        await until_listed(admin, ("agent", "node:write", "n1"), ("agent", "service:read", ""))
        await app.local.leave()
    assert await admin.row("acl", "enforce") == {"Mode": "enforce"}


async def test_a_restart_with_the_token_ends_the_rows_of_the_earlier_process(
    found: Registry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reports, "SILENT_S", 3600.0)
    admin = shell_at(found.address)
    async with host(found, data_dir=str(tmp_path)):
        await until_listed(admin, ("agent", "node:write", "n1"), ("agent", "service:read", ""))
    async with host(found, await token(found, NODE_N1), data_dir=str(tmp_path)):
        await until_listed(admin)


async def test_an_agent_with_its_node_identity_causes_no_denial(found: Registry) -> None:
    """It looks for other hosts with its id, which this token may not read."""
    admin = shell_at(found.address)
    made = await admin.row("acl", "token", "create", "--node-identity", "n1")
    await eventually(lambda: found.status("s1") is Status.PASSING)
    for _ in ("audit", "enforce"):
        async with host(found, made["SecretID"]) as (app, _):
            await until_codes(app)
            assert await admin.row("acl", "denials") == []
            await app.local.leave()
        await admin.row("acl", "enforce")


async def test_requests_leave_the_list_by_a_rule_or_by_clearing_it(found: Registry) -> None:
    admin = shell_at(found.address, MANAGEMENT)
    job, anonymous = shell_at(found.address, await token(found, "")), shell_at(found.address, "")
    await job.run("kv", "get", "a")
    await anonymous.run("kv", "get", "b")
    await token(found, 'key "a" { policy = "read" }')
    await until_listed(admin, ("none", "key:read", "b"))
    assert (await job.run("acl", "denials", "--clear")).code == 3
    assert await admin.row("acl", "denials", "--clear") == []

    async def is_listed_again() -> bool:
        await anonymous.run("kv", "get", "b")
        return bool(await admin.row("acl", "denials"))

    await eventually(is_listed_again)
