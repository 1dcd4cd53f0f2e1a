"""Defaults that commands take from `client.toml`."""

import pytest

from raftreg.client.tls import TlsOptions
from raftreg.errors import ConfigurationError
from raftreg_cli.call import _with_host_defaults

PLAIN = TlsOptions(enabled=False)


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
    assert _with_host_defaults("", PLAIN, "") == (
        ("127.0.0.1:1",),
        TlsOptions(enabled=False, ca_file="ca.pem"),
        "own",
    )
    given = TlsOptions(ca_file="other.pem")
    assert _with_host_defaults("a, b", given, "mine") == (("a", "b"), given, "mine")


@pytest.mark.parametrize(
    ("addresses", "tls", "token"),
    [
        ("127.0.0.1:1", PLAIN, "own"),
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
    assert _with_host_defaults(addresses, tls, "")[2] == token


def test_a_token_that_cant_be_read_is_none_and_a_mistake_is_named(client_file):
    client_file.with_name("token").unlink()
    assert _with_host_defaults("", PLAIN, "")[2] == ""
    client_file.write_text("http_adr = 'x'")
    with pytest.raises(ConfigurationError, match=r"client\.toml.*http_adr"):
        _with_host_defaults("", PLAIN, "")
