"""Defaults that clients take from `client.toml`."""

import click
import pytest
from click.testing import CliRunner

from raftreg.client.access.client_file import ClientFile, user_name
from raftreg.client.access.defaults import find_target
from raftreg.client.access.remedies import with_sudo
from raftreg.client.api import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import ConfigurationError
from raftreg_cli.call import with_patient_client
from raftreg_cli.envoy.sidecar import target_of

PLAIN = TlsOptions(enabled=False)


def filled(addresses, tls, token, is_command=True):
    found = find_target(addresses or None, tls, token or None, is_command=is_command)
    return tuple(found.addresses), found.tls, found.token()


@pytest.fixture(autouse=True)
def client_file(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTREG_DIR", str(tmp_path))
    (tmp_path / "token").write_text("own\n")
    file = tmp_path / "client.toml"
    file.write_text(
        f"http_addr = '127.0.0.1:1'\nca_file = 'ca.pem'\ntoken_file = '{tmp_path}/token'\n"
    )
    return file


def test_options_go_first():
    assert filled("", PLAIN, "") == (
        ("127.0.0.1:1",),
        TlsOptions(enabled=False, ca_file="ca.pem"),
        "own",
    )
    given = TlsOptions(ca_file="other.pem")
    assert filled("a, b", given, "mine") == (("a", "b"), given, "mine")


@pytest.mark.parametrize(
    ("addresses", "tls", "token"),
    [
        ("127.0.0.1:1", PLAIN, "own"),
        ("http://127.0.0.1:1", PLAIN, "own"),
        ("https://s1,https://s2", PLAIN, "own"),
        ("s1", TlsOptions(), "own"),
        ("s1:8500", PLAIN, ""),
        ("https://s1,http://s2", PLAIN, ""),
        ("http://s1", TlsOptions(), ""),
        ("https://s1", TlsOptions(verify=False), ""),
        ("https://s1", TlsOptions(ca_file="other.pem"), ""),
    ],
)
def test_the_token_goes_only_to_this_host_and_to_verified_servers(addresses, tls, token):
    assert filled(addresses, tls, "")[2] == token


def test_a_token_that_cant_be_read_is_none_and_a_mistake_is_named(client_file):
    client_file.with_name("token").unlink()
    assert filled("", PLAIN, "")[2] == ""
    client_file.write_text("http_adr = 'x'")
    with pytest.raises(ConfigurationError, match=r"client\.toml.*http_adr"):
        filled("", PLAIN, "")


def test_the_token_does_not_follow_a_command_to_a_further_plain_address(client_file, monkeypatch):
    sent = []

    def client(target, **rest):
        sent.append((*target.addresses, target.token()))
        return RegistryClient(target, **rest)

    @click.command()
    @with_patient_client
    async def command(call):
        async with call.connect(["s2:8500"]):
            pass

    client_file.write_text(client_file.read_text().replace("ca_file = 'ca.pem'", ""))
    monkeypatch.setattr("raftreg_cli.call.RegistryClient", client)
    CliRunner().invoke(command, catch_exceptions=False)
    assert sent == [("127.0.0.1:1", "own"), ("s2:8500", "")]


def test_a_program_that_names_another_server_keeps_the_cas_of_the_system():
    assert filled("https://s1", PLAIN, "", is_command=False) == (("https://s1",), PLAIN, "")
    assert find_target("127.0.0.1:1").token() == "own"
    assert filled("localhost:1", PLAIN, "") == filled("", PLAIN, "")
    assert find_target([]).token() == find_target(token="").token() == ""


def test_sidecars_notice_a_later_grant_and_envoy_never_has_the_token_of_the_host(tmp_path):
    sidecar, envoy = SidecarSettings().target(), target_of(SidecarSettings())
    assert (sidecar.addresses, sidecar.token(), envoy.token()) == (["127.0.0.1:1"], "own", "")
    (tmp_path / "tokens").mkdir()
    (tmp_path / "tokens" / user_name()).write_text("granted\n")
    assert sidecar.token() == envoy.token() == "granted"


@pytest.mark.parametrize(
    ("token", "text", "shown"),
    [
        ("host-token", "`raftreg forget a`.", "`sudo raftreg forget a` on a server."),
        ("host-token", "`raftreg invite` on a server", "`sudo raftreg invite` on a server"),
        ("host-token", "`raftreg leave`, `raftreg nodes`", "`sudo raftreg leave`, `raftreg nodes`"),
        ("management-token", "`raftreg chaos on`", "`sudo raftreg chaos on`"),
        ("token", "`raftreg forget a`", "`raftreg forget a`"),
    ],
)
def test_advice_names_sudo_and_the_host(token, text, shown):
    assert with_sudo(text, ClientFile(token_file=f"/etc/raftreg/{token}")) == shown
