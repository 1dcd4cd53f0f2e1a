"""`raftreg doctor` on hosts with HTTPS only, or with IPv6 only."""

import json
from pathlib import Path

import dns.asyncresolver
import pytest

from raftreg.core.commands import Register
from raftreg.model import Node
from raftreg_cli.doctor import host
from raftreg_cli.doctor.facts import Answer
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.cli.status.test_hosts import no_log, only_the_process, shell_at  # noqa: F401 (fixtures)
from tests.http.tls_rig import Authority
from tests.support.ports import free_port
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("name", "verify_client"), [("127.0.0.1", False), ("server.dc1.consul", True)]
)
async def test_address_and_certificates_come_from_the_settings(
    tmp_path: Path, name: str, verify_client: bool
) -> None:
    """No option and no variable names them. The name of all servers counts, as for an agent."""
    authority, port = Authority(tmp_path), free_port()
    authority.issue("server", name)
    tls = authority.settings(verify_client=verify_client)
    file = tmp_path / "agent.toml"
    file.write_text(
        f'data_dir = "{tmp_path}"\nhttp_port = -1\nhttps_port = {port}\n[tls]\n'
        f'ca_file = "{tls.ca_file}"\ncert_file = "{tls.cert_file}"\nkey_file = "{tls.key_file}"'
    )
    async with (
        registry() as found,
        running(agent_of(found, http_port=-1, https_port=port, tls=tls)) as app,
    ):
        await eventually(lambda: not app.local.problems.all())
        shell = shell_at("", "")
        ran = await shell.run("doctor", "--json", "--config", str(file))
    assert {"registration", "servers-alive"} <= set(json.loads(ran.out)["passed"]), ran


async def test_a_name_with_only_an_ipv6_address_is_found() -> None:
    async with (
        registry() as found,
        running(agent_of(found, dns_port=0)) as app,
    ):
        await app.dns.ready.wait()
        resolver = dns.asyncresolver.Resolver(configure=False)
        resolver.nameservers, resolver.port = ["127.0.0.1"], app.dns_port
        await found.server.write(Register(node=Node(name="six", address="fd00::11")))
        await eventually(lambda: "six" in app.view.catalog.nodes)
        assert await host._answer(resolver, "six.node.consul") is Answer.FOUND
        assert await host._answer(resolver, "none.node.consul") is Answer.MISSING


async def test_each_listening_address_of_the_settings_is_judged(tmp_path: Path) -> None:
    """The process does not run."""
    file, listen = tmp_path / "server.toml", 'http_listen = ["127.0.0.1", "192.0.2.1"]'
    file.write_text(f'data_dir = "{tmp_path}"\nbootstrap_expect = 3\n{listen}')
    ran = await shell_at(f"127.0.0.1:{free_port()}").run("doctor", "--config", str(file))
    assert "PROBLEM  http://192.0.2.1:8500 accepts requests from other hosts" in ran.out
