"""Commands do not act on a list that is empty only because of their token."""

import asyncio
from contextlib import nullcontext
from random import Random

import pytest
from structlog.testing import capture_logs

from raftreg.client import RegistryClient
from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.core.access.records import Mode
from raftreg.errors import Forbidden
from raftreg.read_scopes import UNREADABLE_HEADER
from raftreg_cli.kv import bulk
from raftreg_cli.processes import logs, process
from raftreg_cli.template import spec
from raftreg_cli.template.loop import Loop
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.cli.access.test_commands import Shell
from tests.server.access_rig import MANAGEMENT, let_anonymous, put_policy, token, turn_on
from tests.support.waiting import eventually

KEYS = 'key_prefix "edge/" { policy = "read" }\n'
NODES = 'node_prefix "" { policy = "read" }\n'
WEB = 'service_prefix "web" { policy = "read" }\n'
PORTS = '{% for s in service("web") %}{{ s.port }}{% endfor %}'


@pytest.fixture
async def server():
    """A server that enforces access control, with two services and two keys."""
    async with registry() as found, RegistryClient(found.address, token=MANAGEMENT) as client:
        await turn_on(found)
        for name, status in (("web", "passing"), ("db", "critical")):
            service = {"Service": name, "Port": 80}
            check = {"Name": name, "ServiceID": name, "Status": status}
            await client.catalog.register(
                {"Node": "h", "Address": "127.0.0.1", "Service": service, "Check": check}
            )
        await client.kv.put("edge/a", b"1")
        await client.kv.put("other/a", b"2")
        yield found


@pytest.fixture
def shell(server, tmp_path, monkeypatch):
    """Commands without a token. They run in a thread, which can't handle signals."""
    monkeypatch.setattr(process, "stop_on_signals", lambda *_, **__: nullcontext())
    monkeypatch.setattr(logs, "configure", lambda *_: None)
    return Shell(server.address, tmp_path)


@pytest.mark.parametrize("rules", ["", KEYS, WEB, WEB + 'node "x" { policy = "read" }'])
@pytest.mark.parametrize("is_anonymous", [False, True])
async def test_commands_refuse_hidden_lists(server, shell, tmp_path, rules, is_anonymous):
    if is_anonymous:
        await let_anonymous(server, rules)
    else:
        shell.env["CONSUL_HTTP_TOKEN"] = await token(server, rules)
    out, ran_file = tmp_path / "out", tmp_path / "ran"
    out.write_text("old")
    (tmp_path / "web").write_text(PORTS)
    (tmp_path / "keys").write_text('{{ kv_tree("other/") }}')
    web = "'node:read' on \"\"" if WEB in rules else "'service:read' on \"web\""
    keys = "'key:read' on \"other/\""
    for lacks, *words in (
        (web, "template", "--once", f"--template={tmp_path}/web:{out}:touch {ran_file}"),
        (keys, "template", "--once", f"--template={tmp_path}/keys:{out}:touch {ran_file}"),
        (web, "watch", "--type=service", "--service=web", "touch", str(ran_file)),
        (keys, "watch", "--type=keyprefix", "--prefix=other/", "touch", str(ran_file)),
        (keys, "kv", "export", "other/"),
        (keys, "kv", "list", "other/"),
        (web, "lookup", "web"),
        (web, "health", "--fail", "--service=web"),
        ("'session:read'", "session", "list"),
    ):
        ran = await shell.run(*words)
        assert (ran.code, ran.out, lacks in ran.err) == (3, "", True), (words, ran)
    assert (out.read_text(), ran_file.exists()) == ("old", False)


async def test_partial_and_truly_empty_lists_are_results(server, shell):
    shell.env["CONSUL_HTTP_TOKEN"] = await token(server, KEYS + WEB + NODES)
    assert await shell.row("kv", "list", "--keys") == ["edge/a"]
    assert await shell.row("kv", "list", "edge/none/") == []
    assert await shell.row("health", "--fail", "--state=critical") == []
    assert [row["name"] for row in await shell.row("services", "list")] == ["web"]
    assert (await shell.run("lookup", "web2")).code == 4
    await put_policy(server, NODES + 'service "new" { policy = "read" }')
    assert (await shell.run("lookup", "new")).code == 4


async def test_an_export_that_lacks_hidden_keys_needs_yes(server, shell, tmp_path):
    file = tmp_path / "keys.json"
    file.write_text("all keys")
    shell.env["CONSUL_HTTP_TOKEN"] = await token(server, KEYS)
    for options in ((), (f"--file={file}",)):
        ran = await shell.run("kv", "export", *options)
        assert (ran.code, ran.out, file.read_text()) == (9, "", "all keys")
    for word in ("--yes", "edge/", "/edge/"):
        assert [row["key"] for row in await shell.row("kv", "export", word)] == ["edge/a"]


async def test_a_token_for_a_folder_deletes_and_erases_it_by_its_name(server, shell):
    shell.env["CONSUL_HTTP_TOKEN"] = await token(server, KEYS.replace("read", "write"))
    assert (await shell.row("history", "erase", "--recurse", "edge"))["erased"]
    assert (await shell.row("kv", "delete", "--recurse", "edge"))["deleted"]
    assert (await shell.run("history", "erase", "edge")).code == 3


async def test_audit_mode_refuses_nothing(server, shell):
    await turn_on(server, Mode.AUDIT)
    assert await shell.row("kv", "list", "none/") == []


async def test_the_mark_does_not_tell_whether_rows_exist(server):
    async with RegistryClient(server.address, token="") as client:
        for path, resource in (
            ("health/service/web", "service"),
            ("catalog/node/h", "node"),
            ("kv/edge/", "key"),
        ):
            for each in (path, f"{path}-missing"):
                params = {"recurse": ""} if resource == "key" else {}
                found = await client.request("GET", f"/v1/{each}", params=params, accept=(200, 404))
                assert found.headers[UNREADABLE_HEADER] == resource
        assert await client.health.service("web") == []  # programs get Consul's result by default


async def test_a_template_outlasts_a_narrowed_default_token_of_its_agent(server, tmp_path):
    tokens = AclTokens(agent=MANAGEMENT, default=await token(server, WEB + NODES + KEYS))
    source, out = tmp_path / "in", tmp_path / "out"
    source.write_text(PORTS + ' {{ kv_tree("edge/") | length }}')
    plan = spec.Plan(spec.from_options([f"{source}:{out}"], ""), spec.Wait())
    async with (
        running(agent_of(server, acl=AccessSettings(tokens=tokens))) as agent,
        RegistryClient(agent.http_address, token="") as client,
        RegistryClient(server.address, token=MANAGEMENT) as admin,
        asyncio.TaskGroup() as group,
    ):
        client.refuse_hidden = True
        loop = Loop(client, lambda: plan, {}, clock=client.clock, rng=Random(1))
        group.create_task(loop.run())
        await eventually(out.exists)
        with capture_logs() as logged:
            await put_policy(server, NODES)
            await eventually(lambda: "service:read" in str(logged) and "key:read" in str(logged))
        await admin.catalog.deregister("h", service_id="web")
        assert out.read_text() == "80 1"
        await put_policy(server, WEB + NODES + KEYS)
        await eventually(lambda: out.read_text() == " 1")
        loop.stop()


async def test_an_export_fails_if_its_token_is_narrowed_halfway(server, tmp_path, monkeypatch):
    async with RegistryClient(server.address, token=await token(server, KEYS)) as client:
        names = client.kv.keys

        async def narrowing(prefix):
            found = await names(prefix)
            await put_policy(server, NODES)
            return found

        monkeypatch.setattr(client.kv, "keys", narrowing)
        with pytest.raises(Forbidden):
            await bulk.export(client, "edge/", tmp_path / "out")
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize("options", [(), ("--secret-only",)])
async def test_the_output_of_token_create_is_a_token_file(shell, tmp_path, options):
    ran = await shell.run("acl", "token", "create", "--lookups", "--token", MANAGEMENT, *options)
    assert (len(ran.out.split()) == 1) == bool(options)
    (tmp_path / "token").write_text(ran.out)
    assert len(await shell.row("lookup", "web", f"--token-file={tmp_path}/token")) == 1
