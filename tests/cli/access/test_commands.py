"""`raftreg acl` against a server with access control."""

import asyncio
import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftreg.config import AccessSettings
from raftreg.config.acl import RESET_FILE
from raftreg.core.access.records import ANONYMOUS_ID
from raftreg.errors import Conflict, NoLeader
from raftreg.runtime.clock import SystemClock
from raftreg_cli.access.rows import find_each
from raftreg_cli.main import cli
from tests.cli.conftest import Ran
from tests.server.conftest import running
from tests.support.waiting import eventually


class Shell:
    """Runs commands against a server, with a token from a variable."""

    def __init__(self, url: str, data_dir: Path) -> None:
        self.env = {"RAFTREG_HTTP_ADDR": url, "RAFTREG_DATA_DIR": str(data_dir)}

    async def run(self, *words: str, stdin: str = "") -> Ran:
        """Run a command."""
        runner = CliRunner()
        found = await asyncio.to_thread(runner.invoke, cli, words, input=stdin, env=self.env)
        return Ran(found.exit_code, found.stdout, found.stderr)

    async def row(self, *words: str, stdin: str = "") -> dict:
        """Run a command that must succeed, and return its JSON."""
        ran = await self.run(*words, "--json", stdin=stdin)
        assert ran.code == 0, ran.err
        return json.loads(ran.out)


@pytest.fixture
async def shell(tmp_path):
    """Commands with the first management token."""
    acl = AccessSettings(enabled=True, enforce=False)
    async with running(SystemClock(), acl=acl, data_dir=str(tmp_path)) as api:
        await eventually(lambda: api.machine.state.acl.is_on)
        found = Shell(api.url, tmp_path)
        ran = await found.run("acl", "bootstrap")
        secret = next(line.split()[1] for line in ran.out.splitlines() if "SecretID" in line)
        found.env["CONSUL_HTTP_TOKEN"] = secret
        yield found


async def test_a_policy_reaches_a_token(shell, tmp_path):
    """Rules come from a text, a file or stdin; rights are named by name or id."""
    (tmp_path / "rules.hcl").write_text('key "a" { policy = "read" }')
    policy = await shell.row("acl", "policy", "create", "keys", f"--rules=@{tmp_path}/rules.hcl")
    assert policy["Rules"] == 'key "a" { policy = "read" }'
    changed = await shell.row("acl", "policy", "update", "keys", "--rules=-", stdin='acl = "read"')
    assert (changed["Rules"], changed["Name"]) == ('acl = "read"', "keys")
    await shell.row("acl", "role", "create", "ops", "--policy", policy["ID"])
    token = await shell.row(
        *("acl", "token", "create", "--role", "ops", "--service-identity", "web:dc1,dc2"),
        *("--node-identity", "host-3", "--templated-policy", "service:api", "--expires-ttl", "24h"),
    )
    assert [each["Name"] for each in token["Roles"]] == ["ops"]
    assert token["ServiceIdentities"] == [{"ServiceName": "web", "Datacenters": ["dc1", "dc2"]}]
    assert token["NodeIdentities"] == [{"NodeName": "host-3", "Datacenter": "dc1"}]
    assert token["TemplatedPolicies"][0]["TemplateVariables"] == {"Name": "api"}

    short = token["AccessorID"][:8]
    more = await shell.row("acl", "token", "update", short, "--service-identity", "b", "--add")
    assert [each["ServiceName"] for each in more["ServiceIdentities"]] == ["web", "b"]
    less = await shell.row("acl", "token", "update", short, "--policy", "keys", "--only")
    assert "ServiceIdentities" not in less
    assert [each["Name"] for each in less["Policies"]] == ["keys"]
    shown = (await shell.run("acl", "token", "read", short)).out
    assert f"Policies:      {policy['ID']} - keys\n" in shown
    assert (await shell.run("acl", "token", "delete", short)).code == 0
    assert (await shell.run("acl", "token", "read", short)).code == 4


async def test_errors_say_what_to_do(shell):
    """A similar name, the missing permission, the way back after a lost token."""
    assert (
        "did you mean 'global-management'?"
        in (await shell.run("acl", "policy", "read", "global-managment")).err
    )
    again = await shell.run("acl", "bootstrap")
    assert (again.code, "`raftreg acl reset`" in again.err) == (3, True)
    ran = await shell.run("acl", "policy", "create", "x", '--rules=session "" { policy = "deny" }')
    assert (ran.code, "denies nothing: use session_prefix" in ran.err) == (2, True)
    shell.env["CONSUL_HTTP_TOKEN"] = ""
    ran = await shell.run("acl", "token", "list")
    assert (ran.code, "anonymous token lacks permission 'acl:read'" in ran.err) == (3, True)


async def test_an_empty_list_is_explained(shell):
    """Without a token nothing else tells that there is something."""
    ran = await shell.run("session", "list")
    assert ran.err == "Nothing found.\n"
    shell.env["CONSUL_HTTP_TOKEN"] = ""
    ran = await shell.run("session", "list")
    assert ran.err.splitlines() == [
        "Nothing found.",
        "Access control is on and no token was sent: there may be results that need one.",
    ]
    ran = await shell.run("lookup", "web")
    assert (ran.code, ran.err) == (
        4,
        "Error: no service 'web' is registered (or reading it needs a token)\n",
    )


async def test_a_reset_permits_one_more_bootstrap(shell):
    """With --revoke the lost tokens end, also those that have their rights by a role.

    The anonymous token can't be deleted. It keeps its other rights.
    """
    await shell.row("acl", "role", "create", "all", "--policy", "global-management")
    await shell.row("acl", "token", "create", "--role", "all")
    wide = ("--policy", "global-management", "--policy", "builtin/global-read-only")
    await shell.row("acl", "token", "update", ANONYMOUS_ID, *wide, "--role", "all")
    kept = await shell.row("acl", "token", "create", "--service-identity", "web")
    shell.env["CONSUL_HTTP_TOKEN"] = ""
    assert (await shell.run("acl", "reset")).code == 0
    made = await shell.row("acl", "bootstrap", "--revoke", "--yes")
    assert made["Revoked"] == 3
    shell.env["CONSUL_HTTP_TOKEN"] = made["SecretID"]
    anonymous = await shell.row("acl", "token", "read", ANONYMOUS_ID)
    assert [each["Name"] for each in anonymous["Policies"]] == ["builtin/global-read-only"]
    assert "Roles" not in anonymous
    left = {row["AccessorID"] for row in await shell.row("acl", "token", "list")}
    assert {made["AccessorID"], kept["AccessorID"]} <= left
    assert len(left) == 3
    assert (await shell.run("acl", "bootstrap")).code == 3


async def test_a_revocation_needs_yes(shell):
    """The refusal deletes no token, and does not use up the reset."""
    before = await shell.row("acl", "token", "list")
    assert (await shell.run("acl", "reset")).code == 0
    ran = await shell.run("acl", "bootstrap", "--revoke")
    assert (ran.code, ran.out, "servers" in ran.err) == (9, "", True)
    assert await shell.row("acl", "token", "list") == before
    assert (await shell.run("acl", "bootstrap")).code == 0


def test_a_reset_follows_no_link(tmp_path):
    """Root runs it in a directory of the server's user, who could name any file of the host."""
    other = tmp_path / "other"
    other.write_text("kept")
    (tmp_path / RESET_FILE).symlink_to(other)
    ran = CliRunner().invoke(cli, ["acl", "reset", "--data-dir", str(tmp_path)])
    assert (ran.exit_code, "can't write" in ran.stderr) == (2, True)
    assert other.read_text() == "kept"


async def test_a_failed_revocation_does_not_lose_the_new_token(shell, monkeypatch):
    """Nothing else shows its secret again, and the permission for a bootstrap is used up."""

    async def fail(*_):
        raise NoLeader("No cluster leader")

    monkeypatch.setattr("raftreg_cli.access.command._revoke_others", fail)
    assert (await shell.run("acl", "reset")).code == 0
    ran = await shell.run("acl", "bootstrap", "--revoke", "--yes", "--json")
    assert (ran.code, "No cluster leader" in ran.err) == (NoLeader.exit_code, True)
    shell.env["CONSUL_HTTP_TOKEN"] = json.loads(ran.out)["SecretID"]
    assert (await shell.run("acl", "token", "list")).code == 0


async def test_a_restore_names_the_deleted_tokens_that_it_leaves_out(shell, tmp_path):
    file = str(tmp_path / "a.snap")
    made = await shell.row("acl", "token", "create", "--policy", "global-management")
    assert (await shell.run("snapshot", "save", file)).code == 0
    assert (await shell.run("acl", "token", "delete", made["AccessorID"])).code == 0
    for options, verb, code in (((), "Left out 1 token", 4), (("--replace-tokens",), "valid", 0)):
        ran = await shell.run("snapshot", "restore", file, "--yes", *options)
        assert (verb in ran.out, made["AccessorID"] in ran.out) == (True, True)
        assert (await shell.run("acl", "token", "read", made["AccessorID"])).code == code


async def test_an_empty_cluster_needs_an_option_for_the_tokens_of_another(shell, tmp_path):
    file = str(tmp_path / "a.snap")
    assert (await shell.run("snapshot", "save", file)).code == 0
    async with running(SystemClock(), seed=8, server_id="new") as api:
        new = Shell(api.url, tmp_path)
        ran = await new.run("snapshot", "restore", file, "--yes")
        assert (ran.code, "--keep-tokens" in ran.err) == (Conflict.exit_code, True)
        for option, count in (("--keep-tokens", 0), ("--replace-tokens", 1)):
            assert (await new.run("snapshot", "restore", file, "--yes", option)).code == 0
            assert len(api.machine.state.acl.written_tokens()) == count


def test_ids_can_be_cut_short():
    """Unless two rows begin alike."""
    rows = [{"AccessorID": f"abcd-{n}"} for n in "12"] + [{"AccessorID": "ffff-1"}]
    assert next(find_each(rows, ["FFFF"], "token")) == rows[2]
    assert next(find_each(rows, ["abcd-1"], "token")) == rows[0]
    with pytest.raises(Exception, match="the ids of 2 tokens begin with abcd"):
        next(find_each(rows, ["abcd"], "token"))


async def test_a_role_is_changed_and_deleted(shell):
    for name in ("one", "two"):
        await shell.row("acl", "policy", "create", name, "--rules", "-", stdin='operator = "read"')
    made = await shell.row("acl", "role", "create", "team", "--policy", "one")
    await shell.row("acl", "role", "update", "team", "--name", "ops", "--policy", "two", "--add")
    await shell.row("acl", "policy", "delete", "one")
    role = await shell.row("acl", "role", "read", "ops")
    assert (role["ID"], [each["Name"] for each in role["Policies"]]) == (made["ID"], ["two"])
    assert made["ID"] in (await shell.run("acl", "role", "list")).out
    await shell.row("acl", "role", "delete", "ops")
    assert await shell.row("acl", "role", "list") == []
