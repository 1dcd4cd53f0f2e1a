"""All clients of a user take the same registry, or are refused before any request."""

import os
import re
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from ssl import PROTOCOL_TLS_CLIENT, SSLContext

import pytest
from click.testing import CliRunner

from raftreg.client.access import client_file, contexts
from raftreg.client.access.defaults import find_target
from raftreg.client.access.dev_lock import dev_lock
from raftreg.client.api import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg.config.authority import store_ca
from raftreg.dataplane.client.api import MeshClient
from raftreg.dataplane.edge.settings import EdgeSettings
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import ConfigurationError
from raftreg_cli.main import cli

SERVERS, AGENT, DEV = "https://127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:8500"
ANY = [find_target, lambda: find_target(is_command=True)]
WITH_AGENT = [
    lambda: find_target(is_local=True),
    lambda: find_target(is_local=True, is_command=True),
    SidecarSettings().target,
    EdgeSettings().of_proxy().target,
]
_HOLD = f"from {dev_lock.__module__} import *\nwith dev_lock(): print(flush=True); input()"


def pem(text):
    return f"-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"


def write(directory, address, token, ca="A", datacenter="dc1"):
    """Write the files of `raftreg join`. The secret is the name of its file."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / token).write_text(token)
    (directory / "ca.pem").write_text(pem(ca))
    (directory / "client.toml").write_text(
        f"http_addr = '{address}'\nca_file = '{directory}/ca.pem'\n"
        f"tls_server_name = 'server.{datacenter}.consul'\ntoken_file = '{directory / token}'\n"
    )


@pytest.fixture(autouse=True)
def host(tmp_path, monkeypatch):
    for name in [each for each in os.environ if each.startswith(("RAFTREG_", "CONSUL_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "my home"))
    monkeypatch.setattr(client_file, "DIRECTORY", tmp_path / "etc")
    monkeypatch.setattr(client_file, "_DATA", tmp_path / "data")
    return tmp_path / "etc"


@pytest.fixture
def person(host):
    write(client_file.user_directory(), SERVERS, "token")
    return client_file.user_directory()


@contextmanager
def dev():
    """Hold the lock of `raftreg dev` in another process, which is killed at the end."""
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", _HOLD], stdin=pipe, stdout=pipe) as process:
        try:
            assert process.stdout.readline()
            yield
        finally:
            process.kill()


def used(clients):
    return {(*target.addresses, target.token()) for target in (each() for each in clients)}


def refusal(clients):
    """Return the one text with which all these clients are refused."""
    texts = set()
    for each in clients:
        with pytest.raises(ConfigurationError) as raised:
            each()
        texts.add(raised.value.message)
    (text,) = texts
    return text


def choose(monkeypatch, text, registry):
    """Do what the line of a refusal says that names a registry."""
    name = re.search(rf"{re.escape(registry)}.*(context use |RAFTREG_CONTEXT=)(\w+)", text)[2]
    monkeypatch.setenv("RAFTREG_CONTEXT", name)


def test_a_laptop_calls_its_cluster_and_no_agent(person, monkeypatch):
    assert used(ANY) == {(SERVERS, "token")}
    text = refusal([*WITH_AGENT, lambda: MeshClient("web")])
    assert SERVERS in text
    choose(monkeypatch, text, "raftreg dev")
    assert used(ANY + WITH_AGENT) == {(DEV, "")}


def test_own_tls_does_not_lead_from_the_cluster_to_a_local_agent(person):
    for tls in (TlsOptions(), SSLContext(PROTOCOL_TLS_CLIENT)):
        with pytest.raises(ConfigurationError, match="needs an agent"):
            RegistryClient(tls=tls)


@pytest.mark.system
def test_a_program_keeps_dev_when_the_user_joins_and_a_new_one_needs_a_choice():
    with dev():
        assert used(ANY + WITH_AGENT) == {(DEV, "")}
        write(client_file.user_directory(), SERVERS, "token")
        assert used(ANY + WITH_AGENT) == {(DEV, "")}
        contexts.stored.cache_clear()
        assert "two registries" in refusal(ANY + WITH_AGENT)


@pytest.mark.system
def test_beside_dev_each_client_is_refused_until_one_registry_is_chosen(person, monkeypatch):
    with dev():
        text = refusal([*ANY, *WITH_AGENT, RegistryClient, lambda: MeshClient("web")])
        with monkeypatch.context() as shell:
            choose(shell, text, "raftreg dev")
            assert used(ANY + WITH_AGENT) == {(DEV, "")}
        with monkeypatch.context() as shell:
            choose(shell, text, SERVERS)
            assert used(ANY) == {(SERVERS, "token")}
            assert "needs an agent" in refusal(WITH_AGENT)
        with monkeypatch.context() as shell:
            shell.setenv("RAFTREG_HTTP_TOKEN", "of either")
            assert refusal(ANY + WITH_AGENT) == text
    assert used(ANY) == {(SERVERS, "token")}
    assert "needs an agent" in refusal(WITH_AGENT)


def test_dev_leaves_no_file_and_starts_without_a_home(tmp_path, monkeypatch):
    with dev_lock():
        assert client_file.user_directory().exists()
    assert not client_file.user_directory().exists()
    monkeypatch.setenv("XDG_CONFIG_HOME", os.devnull)
    with dev_lock():
        assert used(ANY) == {(DEV, "")}


def test_a_host_of_the_same_cluster_lends_its_agent_also_after_a_rotation(person, host, tmp_path):
    write(host, AGENT, "host-token")
    store_ca(host / "ca.pem", tmp_path / "data", pem("B").encode())
    for ca in (pem("A"), pem("B"), pem("B") + pem("C")):
        (person / "ca.pem").write_text(ca)
        assert used(ANY) == {(SERVERS, "token")}
        assert used(WITH_AGENT) == {(AGENT, "host-token")}


@pytest.mark.parametrize("other", [{"ca": "B"}, {"datacenter": "west"}])
def test_a_host_of_another_registry_needs_a_choice(person, host, monkeypatch, other):
    write(host, AGENT, "host-token", **other)
    text = refusal(ANY + WITH_AGENT)
    choose(monkeypatch, text, AGENT)
    assert used(ANY + WITH_AGENT) == {(AGENT, "host-token")}
    choose(monkeypatch, text, SERVERS)
    assert used(ANY) == {(SERVERS, "token")}
    assert "needs an agent" in refusal(WITH_AGENT)


@pytest.mark.parametrize("variable", ["RAFTREG_HTTP_ADDR", "CONSUL_HTTP_ADDR"])
def test_a_variable_holds_for_all_and_gets_only_its_own_token(person, host, monkeypatch, variable):
    write(host, AGENT, "host-token", ca="B")
    for address, token in ((DEV, ""), (AGENT, "host-token")):
        monkeypatch.setenv(variable, address)
        assert used(ANY + WITH_AGENT) == {(address, token)}
    monkeypatch.setenv(variable, SERVERS)
    assert used(ANY) == {(SERVERS, "token")}
    # Commands offer the host's token to a server only after the host's CA has verified it.
    assert {Path(each().tls.ca_file or host / "x").parent for each in WITH_AGENT} == {host}


@pytest.mark.parametrize(
    "line",
    [
        "kv put a 1",
        "lookup web",
        "lock jobs/a true",
        "token",
        "services register --name web",
        "run --name web true",
        "proxy --service web",
        "envoy --service web --bootstrap",
        "edge run",
    ],
)
def test_commands_name_both_registries(person, host, line):
    write(host, AGENT, "host-token", ca="B")
    ran = CliRunner().invoke(cli, line.split())
    assert (ran.exit_code, ran.stdout) == (2, "")
    assert ran.stderr == f"Error: {refusal(ANY)}\n"


@pytest.mark.parametrize("line", ["maint --enable", "services register --name web", "reload"])
def test_a_command_about_this_host_never_acts_on_a_server_of_a_person(tmp_path, line):
    write(tmp_path / "staging", SERVERS, "token")
    ran = CliRunner().invoke(cli, line.split(), env={"RAFTREG_DIR": str(tmp_path / "staging")})
    assert ran.exit_code == 2
    assert "needs an agent" in ran.stderr
