"""Defaults that commands take from `client.toml`."""

import click
import pytest
from click.testing import CliRunner

from raftreg.client.api import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg.errors import ConfigurationError
from raftreg_cli.call import _with_host_defaults, with_patient_client
from raftreg_cli.client_file import read_client_file

PLAIN = TlsOptions(enabled=False)


def filled(*given):
    return _with_host_defaults(read_client_file(), *given)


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

    def client(addresses, *, token, **rest):
        sent.append((*addresses, token))
        return RegistryClient(addresses, token=token, **rest)

    @click.command()
    @with_patient_client
    async def command(call):
        async with call.connect(["s2:8500"]):
            pass

    client_file.write_text(client_file.read_text().replace("ca_file = 'ca.pem'", ""))
    monkeypatch.setattr("raftreg_cli.call.RegistryClient", client)
    CliRunner().invoke(command, catch_exceptions=False)
    assert sent == [("127.0.0.1:1", "own"), ("s2:8500", "")]
