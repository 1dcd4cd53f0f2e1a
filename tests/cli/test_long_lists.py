"""Commands that read many rows from lists show what reads by name show, for each token."""

import pytest
from structlog.testing import capture_logs

from raftreg.client import RegistryClient
from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.core.access.records import Mode
from raftreg_cli import call
from raftreg_cli.config import editing
from raftreg_cli.external import listing
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.cli.access.test_commands import Shell
from tests.server.access_rig import MANAGEMENT, let_anonymous, token, turn_on

NAMES = [f"x{number}" for number in range(listing.BY_NAME_MAX)]
NODES = 'node_prefix "" { policy = "read" }\n'
SERVICES = 'service_prefix "" { policy = "read" }\n'


@pytest.fixture
async def server():
    with capture_logs():  # they would be mixed into the output of a command
        async with registry() as found:
            await turn_on(found)
            yield found


@pytest.fixture
async def shell(server, tmp_path, monkeypatch):
    """Commands with all permissions, and outside services of each shape."""
    monkeypatch.setattr(call, "_SERVICES_PER_PAGE", 3)
    found = Shell(server.address, tmp_path)
    found.env["CONSUL_HTTP_TOKEN"] = MANAGEMENT
    await found.row("external", "add", "pay", "https://127.0.0.1", "--allow=web", "--no-check")
    await found.row("external", "add", "db", "tcp://127.0.0.1:1", "--no-check")
    async with RegistryClient(server.address, token=MANAGEMENT) as client:
        entry = (await client.request("GET", "/v1/config/terminating-gateway/external")).json()
        entry["Services"] += [{"Name": name} for name in ("Mail.v2", *NAMES)]
        await client.request("PUT", "/v1/config", json=entry)
        for name, status in (("MAIL.v2", "warning"), ("db", "critical"), ("web", "passing")):
            service = {"Service": name, "Port": 80}
            check = {"Name": name, "ServiceID": name, "Status": status}
            await client.catalog.register(
                {"Node": "h", "Address": "127.0.0.1", "Service": service, "Check": check}
            )
    return found


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        (NODES + SERVICES, 0),
        (NODES + SERVICES + 'service "web" { policy = "deny" }', 0),
        (NODES + SERVICES + 'service "pay" { policy = "deny" }', 3),
        (NODES + SERVICES + 'service "pay" { policy = "read" intentions = "deny" }', 3),
        (SERVICES, 3),
        (SERVICES + 'node_prefix "external-" { policy = "read" }', 3),
    ],
)
@pytest.mark.parametrize("is_anonymous", [False, True])
async def test_outside_services(server, shell, monkeypatch, rules, code, is_anonymous):
    """A hidden intention must not look like a missing one, which admits every caller."""
    if is_anonymous:
        await let_anonymous(server, rules)
    shell.env["CONSUL_HTTP_TOKEN"] = "" if is_anonymous else await token(server, rules)
    runs = [await shell.run("external", "list")]
    limits = [(editing, "_PATTERN_BYTES_MAX", size) for size in (30, 0)]
    for limit in *limits, (listing, "BY_NAME_MAX", 100):
        monkeypatch.setattr(*limit)
        runs.append(await shell.run("external", "list"))
    assert {(ran.code, ran.out) for ran in runs} == {(code, runs[-1].out)}
    assert code == 0 or {ran.err for ran in runs} == {runs[-1].err}


async def test_audit_mode_hides_no_outside_service(server, shell):
    expected = await shell.row("external", "list")
    assert [row["Status"] for row in expected[:3]] == ["critical", "warning", "unchecked"]
    await turn_on(server, Mode.AUDIT)
    shell.env["CONSUL_HTTP_TOKEN"] = ""
    assert await shell.row("external", "list") == expected


@pytest.mark.parametrize(("rules", "instances"), [(NODES, [1, 2, 1, 1]), ("", [0, 0, 0, 0])])
async def test_services_are_listed_even_if_their_instances_are_hidden(
    server, shell, rules, instances
):
    shell.env["CONSUL_HTTP_TOKEN"] = await token(server, SERVICES + rules)
    rows = [row for row in await shell.row("services", "list") if row["name"] != "consul"]
    assert [row["name"] for row in rows] == ["MAIL.v2", "db", "pay", "web"]
    assert [row["instances"] for row in rows] == instances


async def test_an_agent_gives_the_same_lists(server, shell, tmp_path):
    settings = agent_of(server, acl=AccessSettings(tokens=AclTokens(agent=MANAGEMENT)))
    async with running(settings) as agent:
        through = Shell(agent.http_address, tmp_path)
        for secret in MANAGEMENT, await token(server, SERVICES + NODES):
            shell.env["CONSUL_HTTP_TOKEN"] = through.env["CONSUL_HTTP_TOKEN"] = secret
            for words in ("services", "list"), ("external", "list"):
                assert await through.row(*words) == await shell.row(*words)
