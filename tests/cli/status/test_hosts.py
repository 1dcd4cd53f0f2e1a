"""`raftreg status` and `raftreg doctor` at hosts that are out of discovery, each for a reason."""

import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import dns.asyncquery
import dns.message
import pytest
from structlog.testing import capture_logs

from raftreg.client.api import RegistryClient
from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.core import commands
from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.commands import NodeSync, Register
from raftreg.errors import NotProposed
from raftreg.http.overload.signs import OverloadSigns
from raftreg.model import Node, ServiceInstance, Status
from raftreg.server.expiry import silence
from raftreg_agent import host_problems
from raftreg_agent.access import decisions
from raftreg_agent.access.tokens import TokenKind
from raftreg_agent.app import AgentApp
from raftreg_agent.registration import node_claim
from raftreg_cli.doctor import collect
from raftreg_cli.doctor.facts import Unknown
from raftreg_cli.status import command
from tests.agent.registry import Registry, agent_of, registry
from tests.agent.servers_rig import running
from tests.cli.access.test_commands import Shell
from tests.server.access_rig import MANAGEMENT, put_token, token, turn_on
from tests.server.process_rig import server_process
from tests.support.ports import free_port
from tests.support.waiting import eventually

NODE_N1 = 'node "n1" { policy = "write" } service_prefix "" { policy = "read" }'
#: No renewal is late on a busy machine.
LEASE = {"lease_ttl_s": 60.0}


@pytest.fixture(autouse=True)
def only_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave out the resolver and the disk of the machine."""

    async def no_names(_: object) -> Unknown:
        return Unknown("")

    monkeypatch.setattr(collect, "_names", no_names)
    monkeypatch.setattr(command, "_disk_free", lambda _: None)


@pytest.fixture(autouse=True)
def no_log() -> Iterator[None]:
    """Keep the log of the processes out of the output of commands, which share `sys.stdout`."""
    with capture_logs():
        yield


@pytest.fixture
async def found() -> AsyncIterator[Registry]:
    """Run a server that enforces access control."""
    async with registry(acl=AccessSettings(enabled=True, enforce=False), **LEASE) as made:
        await turn_on(made)
        yield made


@asynccontextmanager
async def host(
    found: Registry, secret: str = "", **fields: Any
) -> AsyncIterator[tuple[AgentApp, Shell]]:
    """Run an agent with a token; yield it, and commands with the management token."""
    fields = {"acl": AccessSettings(tokens=AclTokens(agent=secret)), **LEASE, **fields}
    async with running(agent_of(found, **fields)) as app:
        yield app, shell_at(app.http_address)


def shell_at(address: str, secret: str = MANAGEMENT) -> Shell:
    shell = Shell(address, Path())
    shell.env = {"RAFTREG_HTTP_ADDR": address, "CONSUL_HTTP_TOKEN": secret}
    return shell


async def until_codes(app: AgentApp, *codes: str) -> None:
    await eventually(lambda: tuple(each.code for each in app.local.problems.all()) == codes)


async def shown(shell: Shell, fact: str, remedy: str, code: int = 1) -> str:
    """Check that both commands show a problem with its remedy; return the page of `status`."""
    status, doctor = await shell.run("status"), await shell.run("doctor")
    for ran in (status, doctor):
        assert fact in ran.out, ran
        assert remedy in ran.out, ran
    assert (status.code, doctor.code) == (code, 1)
    assert "The registry has this host" not in doctor.out or "[process]" in doctor.out
    return status.out


async def test_doctor_does_not_take_its_working_directory_for_data(found, monkeypatch):
    """The agent names no data directory."""
    searched = []
    monkeypatch.setattr(collect.host, "data_files", lambda path: searched.append(path) or ())
    async with host(found, MANAGEMENT) as (app, shell):
        await until_codes(app)
        assert "The registry has this host" in (await shell.run("doctor")).out
    assert searched == []


async def test_a_deleted_token_is_shown_until_the_agent_has_another(found: Registry) -> None:
    """The hosts in its frozen copy are not called alive."""
    own = await token(found, NODE_N1, "n1")
    async with host(found, own) as (app, shell):
        await until_codes(app)
        assert (await shell.run("status")).out.startswith("All is well.")
        accessor = await put_token(found, own, [])
        await found.server.write(AclTokenDelete(accessors=(accessor,)))
        await eventually(lambda: "not exist" in str(app.local.problems.all()) and app.view.refusal)
        page = await shown(shell, "does not exist, or has expired", "--node-identity n1")
        assert "Hosts     unknown" in page
        assert "1 of 1 alive" in page, "the servers answer the caller's token"
        await app.local.tokens.put(TokenKind.AGENT, await token(found, NODE_N1, "new"))
        await until_codes(app)
        assert (await shell.run("status")).code == 0


@pytest.mark.parametrize(
    ("rules", "fact"),
    [(None, "has no token"), ('node "n2" { policy = "write" }', "lacks permission 'node:write'")],
)
async def test_an_agent_that_can_check_no_token_says_why(
    found: Registry, rules: str | None, fact: str
) -> None:
    async with host(found, await token(found, rules) if rules else "") as (app, shell):
        await until_codes(app, "token_refused", "view_empty")
        page = await shown(shell, fact, "acl.agent_token_file", code=3)
        assert "alive" not in page


async def test_a_refused_service_is_shown_to_those_who_may_read_the_agent(
    found: Registry, tmp_path: Path
) -> None:
    """Its check has the same cause, and is not listed again."""
    file = tmp_path / "web.json"
    web = {"name": "web", "check": {"ttl": "1h", "status": "passing"}}
    file.write_text(json.dumps({"service": web}))
    own = await token(found, NODE_N1, "n1")
    async with host(found, own, config_dir=str(tmp_path)) as (app, shell):
        await until_codes(app, "registration_refused")
        await shown(shell, "The registry refuses the service web", "--service-identity web")
        for secret in ("", "unknown", own):
            ran = await shell_at(app.http_address, secret).run("status")
            assert (ran.code, ran.out) == (3, "")
        async with aiohttp.request("GET", f"http://{app.http_address}/v1/agent/problems") as got:
            told = await got.json()
        assert told == {"Node": "n1", "Server": False, "Complete": False, "Problems": []}
        file.write_text(json.dumps({"service": web | {"token": MANAGEMENT}}))
        await app.local.reload()
        await until_codes(app)


async def test_an_agent_without_servers_is_shown(
    found: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if it has a token, so that it answers nothing else."""
    monkeypatch.setattr(node_claim, "_DEADLINE_S", 0.1)
    monkeypatch.setattr(decisions, "CONFIRM_S", 0.01)
    nowhere = {"join": (f"127.0.0.1:{free_port()}",)}
    async with host(found, MANAGEMENT, **nowhere) as (app, shell):
        await until_codes(app, "no_server", "view_empty")
        remedy = "Run `raftreg status` on a server, and compare its address with `join`"
        await shown(shell, "n1 reaches no server", remedy, code=6)


async def test_a_frozen_copy_is_a_problem(found: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    async with host(found, MANAGEMENT) as (app, shell):
        await until_codes(app)
        monkeypatch.setattr(host_problems, "LASTING_S", -1.0)
        monkeypatch.setattr(type(app.local.registrar.outage), "lasted_s", -2.0)
        page = await shown(shell, "copy of the registry is", "Check that the servers have a leader")
        assert "Hosts     unknown; 2 in old data" in page


async def test_a_name_in_use_is_shown(found: Registry) -> None:
    async with host(found, MANAGEMENT):
        await eventually(lambda: found.status("n1") is Status.PASSING)
        async with host(found, MANAGEMENT) as (second, shell):
            await until_codes(second, "name_in_use")
            await shown(shell, "has the name n1 and is alive", "another --node")


async def test_a_loopback_address_is_a_problem_beside_a_server_on_the_network(
    found: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That is the server which feeds the view, or one in the catalog."""
    async with host(found, MANAGEMENT) as (app, _):
        await until_codes(app)
        with monkeypatch.context() as patch:
            patch.setattr(app.view, "address", "http://192.0.2.2:8500")
            assert [each.code for each in app.local.problems.all()] == ["loopback_announced"]
    server = ServiceInstance(node="s2", id="consul", name="consul")
    await found.server.write(Register(node=Node(name="s2", address="192.0.2.2"), service=server))
    assert "loopback_announced" in [each.code for each in host_problems.host_problems(found.local)]


async def test_dns_without_a_token_is_a_warning_until_it_is_asked(
    found: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(decisions, "REFRESH_S", 0.01)
    async with host(found, MANAGEMENT, dns_port=0) as (app, shell):
        await until_codes(app, "dns_token_insufficient")
        ran = await shell.run("status")
        assert (ran.code, ran.out.splitlines()[0]) == (0, "No problem, 1 warning.")
        await app.dns.ready.wait()
        query = dns.message.make_query("consul.service.consul.", "A")
        await dns.asyncquery.tcp(query, "127.0.0.1", port=app.dns_port)
        await eventually(lambda: not app.local.problems.all()[0].warning)
        await shown(shell, "it finds no service.", "acl.dns_token_file")
        await app.local.tokens.put(TokenKind.DNS, "unknown")
        (problem,) = app.local.problems.all()
        assert "The token of DNS does not exist" in problem.fact
        assert "PUT /v1/agent/token/dns" in problem.remedy, "a file would have no effect"
        await app.local.tokens.put(TokenKind.DNS, MANAGEMENT)
        await until_codes(app)
        await eventually(lambda: not app.access.authorizer.denials.all())


async def test_a_token_file_that_is_gone_is_shown(found: Registry, tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text(MANAGEMENT)
    async with host(found, acl=AccessSettings(agent_token_file=str(file))) as (app, _):
        file.unlink()
        app.local.tokens.reload()
        await until_codes(app, "token_file_unusable")


async def test_a_token_without_operator_read_does_not_hide_the_leader(found: Registry) -> None:
    async with host(found, MANAGEMENT) as (app, _):
        await until_codes(app)
        secret = await token(found, 'agent_prefix "" { policy = "read" }')
        ran = await shell_at(app.http_address, secret).run("status")
        assert (ran.code, "the token lacks operator:read" in ran.out) == (1, True)
        assert "can't reach" not in ran.out


async def test_the_agent_of_a_server_lists_its_problems(tmp_path: Path) -> None:
    secret = "6f1d3c1e-8a51-4f0a-9f55-0d9a3f6b7c21"
    tokens = AclTokens(initial_management=secret)
    acl = AccessSettings(enabled=True, enforce=True, tokens=tokens)
    async with server_process(tmp_path, acl=acl, **LEASE) as (parts, _):
        shell = shell_at(parts.settings.local_http, secret)

        async def has_only_the_warning() -> bool:
            ran = await shell.run("status", "--json")
            codes = [each["code"] for each in json.loads(ran.out or "{}").get("host_problems", ())]
            return (ran.code, codes) == (0, ["dns_token_insufficient"])

        await eventually(has_only_the_warning)


async def test_a_hold_and_an_overloaded_server_are_shown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The silent hosts don't count as alive."""
    monkeypatch.setattr(silence, "OVERLOAD_REPORTED_S", 0.0)
    async with server_process(tmp_path) as (parts, http):
        monkeypatch.setattr(OverloadSigns, "reason", "its event loop is late")
        for number in range(12):
            sync = NodeSync(node=Node(name=f"h{number}", address="10.0.0.1"))
            parts.machine.apply(commands.encode(sync), 0)
        parts.machine.entry_applied(0)

        async def is_reported() -> bool:
            async with http.get("/v1/operator/autopilot/health") as response:
                health = await response.json()
            hosts = health.get("ExpiryHold", {}).get("Hosts")
            return hosts == 13 and "Overload" in health["Servers"][0]

        await eventually(is_reported)
        shell = shell_at(parts.settings.local_http, "")
        status, doctor = await shell.run("status"), await shell.run("doctor")
        for ran in (status, doctor):
            assert ran.code == 1
            assert "of 13 hosts are silent, and stay in discovery because the leader is" in ran.out
            assert "If nothing changes, they begin to leave it in " in ran.out
            assert "Server s1 is overloaded: its event loop is late." in ran.out
        assert "13 of 13 alive" not in status.out


async def test_refused_lists_are_not_shown_as_empty(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = RegistryClient.request

    async def refuse(client: RegistryClient, method: str, path: str, **options: Any) -> Any:
        if path == "/v1/catalog/nodes" and 429 not in options.get("accept", ()):
            raise NotProposed("this server is overloaded")
        return await request(client, method, path, **options)

    async with server_process(tmp_path) as (parts, _):
        monkeypatch.setattr(RegistryClient, "request", refuse)
        status = await shell_at(parts.settings.local_http, "").run("status")
        assert (status.code, "it may be overloaded" in status.out) == (1, True), status
        assert "Hosts     unknown" in status.out
