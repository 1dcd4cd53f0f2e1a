"""Settings in Consul's agent files, and forms of their values."""

import contextlib
import json
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg import config
from raftreg.config import AgentSettings, DevSettings, ServerSettings
from raftreg.config.consul import TOP
from raftreg.config.tls import TlsSettings
from raftreg.errors import ConfigurationError

SERVER = """
# A server as people set it up.
server           = true
node_name        = "s1"
datacenter       = "eu"
data_dir         = "/var/lib/registry"
bind_addr        = "10.0.0.1"
client_addr      = "0.0.0.0"
bootstrap_expect = 3
retry_join       = ["10.0.0.2", "10.0.0.3:8301", "[fe80::1]:8301"]
encrypt          = "c2VjcmV0LW9mLXRoZS1nb3NzaXA="
log_level        = "WARN"
log_json         = true
ui_config { enabled = true }
acl { enabled = false }
performance { raft_multiplier = 1 }
ports {
  http = 80
  dns  = 53
  grpc = 8502
}
dns_config {
  node_ttl         = "10m"
  recursor_timeout = "4s"
  recursor_timeout = "2s"
  service_ttl { "*" = "10s", "web" = "30s" }
  soa { min_ttl = 5 }
}
node_meta { rack = "7" }
recursors = "9.9.9.9"
addresses { http = "127.0.0.1 unix:///run/registry.sock" }
"""

RAFT_TLS = {"ca_file": "raft-ca.pem", "cert_file": "raft.pem", "key_file": "raft.key"}


def load(kind: Any, *files: Path, warnings: list[str] | None = None, **flags: Any) -> Any:
    """Return the settings in a file."""
    told = [] if warnings is None else warnings
    file = files[0] if files else None
    return config.load(kind, flags=flags, env={}, file=file, warn=told.append)


def test_an_agent_file_of_consul_configures_a_server(tmp_path: Path) -> None:
    """What means the same counts; the rest is named, but for what is switched off."""
    file = tmp_path / "consul.hcl"
    file.write_text(SERVER)
    warnings: list[str] = []
    found = load(
        ServerSettings, file, warnings=warnings, encrypt_key_file="key", **{"acl.open": True}
    )
    assert (found.node, found.datacenter, found.data_dir) == ("s1", "eu", "/var/lib/registry")
    assert (found.bind, found.client, found.bootstrap_expect) == ("10.0.0.1", "0.0.0.0", 3)
    assert found.join == ("10.0.0.2", "10.0.0.3", "[fe80::1]")
    assert (found.log_level, found.log_format) == ("warning", "json")
    assert (found.http_port, found.dns_port) == (80, 53)
    assert (found.dns.node_ttl_s, found.dns.recursor_timeout_s) == (600, 2.0)
    assert (found.dns.service_ttl, found.dns.soa_min_ttl_s) == ({"*": 10, "web": 30}, 5)
    assert (found.node_meta, found.recursors) == ({"rack": "7"}, ("9.9.9.9",))
    assert found.http.unix_socket == "/run/registry.sock"
    unused = "performance.raft_multiplier, ports.grpc, ui_config.enabled"
    assert warnings == [f"{file}: settings without effect: {unused}"]


def test_certificates_of_consul_serve_https(tmp_path: Path) -> None:
    """The more specific setting wins, in any order. What has another name here is named."""
    file = tmp_path / "consul.hcl"
    file.write_text(
        """
        ports { http = -1  https = 8501 }
        tls {
          https { cert_file = "web.pem" key_file = "web.key" }
          defaults {
            ca_file = "ca.pem" cert_file = "a.pem" key_file = "a.key"
            verify_incoming = true verify_outgoing = true tls_min_version = "TLSv1_2"
          }
        }
        """
    )
    warnings: list[str] = []
    found = load(ServerSettings, file, warnings=warnings, data_dir="d", **RAFT_TLS)
    assert (found.http_port, found.https_port) == (-1, 8501)
    assert (found.ca_file, found.cert_file, found.key_file) == tuple(RAFT_TLS.values())
    assert found.tls == TlsSettings(
        cert_file="web.pem", key_file="web.key", ca_file="ca.pem", verify_client=True
    )
    assert found.local_http == "https://127.0.0.1:8501"
    assert warnings == [f"{file}: settings without effect: tls.defaults.tls_min_version"]


def test_former_names_of_certificates_configure_an_agent(tmp_path: Path) -> None:
    """Consul had them at the top of the file before version 1.12."""
    file = tmp_path / "consul.hcl"
    file.write_text(
        """
        ca_file = "ca.pem"  cert_file = "a.pem"  key_file = "a.key"
        verify_incoming_https = true  verify_outgoing = true  ports { https = 8501 }
        """
    )
    warnings: list[str] = []
    found = load(AgentSettings, file, warnings=warnings, data_dir="d", **{"tls.outgoing": True})
    assert found.tls == TlsSettings(
        cert_file="a.pem", key_file="a.key", ca_file="ca.pem", verify_client=True, outgoing=True
    )
    assert warnings == []


def test_a_definition_directory_may_hold_settings(tmp_path: Path) -> None:
    """They are the weakest ones; those of later files go before those of earlier ones."""
    (tmp_path / "a.json").write_text('{"node_name": "a", "ports": {"http": 1, "dns": 2}}')
    (tmp_path / "b.hcl").write_text('node_name = "b"\nservice { name = "web" }')
    (tmp_path / "c.yaml").write_text("node_name: c")
    file = tmp_path / "own.toml"
    file.write_text("dns_port = 3")
    found = load(DevSettings, file, config_dir=str(tmp_path))
    assert (found.node, found.http_port, found.dns_port) == ("b", 1, 3)


@pytest.mark.parametrize("kept", ["serf/local.snapshot", "raft/raft.db"])
def test_data_of_consul_is_left_alone(tmp_path: Path, kept: str) -> None:
    """Users who migrate from Consul may want to go back."""
    (tmp_path / kept).parent.mkdir()
    (tmp_path / kept).touch()
    with pytest.raises(ConfigurationError, match="holds data of Consul"):
        load(ServerSettings, data_dir=str(tmp_path))


def test_settings_of_the_other_kind_of_process_are_named(tmp_path: Path) -> None:
    """An agent founds no cluster."""
    file = tmp_path / "consul.json"
    file.write_text('{"server": true, "bootstrap_expect": 3, "data_dir": "d", "retry_join": ["a"]}')
    warnings: list[str] = []
    found = load(AgentSettings, file, warnings=warnings)
    assert (found.join, found.server) == (("a",), False)
    assert warnings == [f"{file}: settings without effect: bootstrap_expect, server"]


def test_definitions_in_the_settings_file_are_named(tmp_path: Path) -> None:
    """The agent reads them from the directory only."""
    file = tmp_path / "consul.hcl"
    file.write_text('node_name = "a"\nservice { name = "web" }')
    warnings: list[str] = []
    load(DevSettings, file, warnings=warnings)
    assert warnings == [f"{file}: service: definitions are read from `config_dir`"]


def test_access_control_is_set_as_in_consul(tmp_path: Path) -> None:
    """Both the block `acl` and the older settings count. No token appears in a representation."""
    file = tmp_path / "consul.hcl"
    file.write_text(
        """acl { enabled = true default_policy = "allow" down_policy = "extend-cache" tokens {
        master = "m" agent = "a" default = "d" dns = "n" replication = "r" } }"""
    )
    warnings: list[str] = []
    found = load(DevSettings, file, warnings=warnings).acl
    assert (found.enabled, found.default_policy) == (True, "allow")
    secrets = [found.token(name) for name in ("initial_management", "agent", "default", "dns")]
    assert secrets == ["m", "a", "d", "n"]
    assert "'m'" not in repr(found)
    assert warnings == [f"{file}: settings without effect: acl.down_policy, acl.tokens.replication"]

    file.write_text('acl_default_policy = "allow" acl_master_token = "m" acl_token = "d"')
    found = load(DevSettings, file).acl
    assert (found.default_policy, found.tokens.initial_management) == ("allow", "m")
    assert found.token("default") == "d"


def test_a_misspelled_setting_of_access_control_is_an_error(tmp_path: Path) -> None:
    """Else it would stay off without notice."""
    file = tmp_path / "a.toml"
    file.write_text("[acl]\nenabeld = true")
    with pytest.raises(ConfigurationError, match="did you mean 'enabled'"):
        load(DevSettings, file)


def test_tokens_are_read_from_files(tmp_path: Path) -> None:
    """White space around a token is ignored."""
    secret, file = tmp_path / "secret", tmp_path / "a.toml"
    secret.write_text("abc\n")
    file.write_text(f'[acl]\nagent_token_file = "{secret}"\ndns_token_file = "/none/x"')
    found = load(DevSettings, file).acl
    assert (found.token("agent"), found.token("default")) == ("abc", "")
    with pytest.raises(ConfigurationError, match="/none/x"):
        found.token("dns")


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("bootstrap_expect = 'three'", "must be a whole number from 1 to 15"),
        ("node = 'a b'", "must be 1 to 128 letters, digits"),
        ("log_format = 'xml'", "must be one of text, json"),
        ("renew_s = '1 s'", 'must be a duration such as "10s"'),
        ("renew_s = true", 'must be a duration such as "10s"'),
        ("http = { allowed_hosts = ['https://x'] }", "a list, each item a host name without"),
        ("join = [1]", "must be a list, each item a text"),
        ("enable_script_checks = 'yes'", "must be true or false"),
        ("bind = '127.0.0.1:8300'", "bind takes an address without a port"),
        ("bind = '[::1]:8300'", "bind takes an address without a port"),
        ("bind_addr = '10.0.0.1 127.0.0.1'", "bind takes one address"),
        ("client = '127.0.0.1 10.0.0.1:80'", "client takes an address without a port"),
        ("node_id = 'a'", "must be a UUID"),
        ("[node_meta]\nhttp_port = -1", "belongs above the first table"),
        ("[tls]\nhttp_port = -1", "belongs above the first table"),
        ("[chaos]\nbind = 'a'", "belongs above the first table"),
        ("https_port = 8501", "https_port needs cert_file and key_file in the table [tls]"),
        ("http_port = -1", "set one of them, or http.unix_socket"),
        ("https_port = 8500", "both 8500"),
        ("[tls]\noutgoing = true\ncert_file = 'a'", "both of cert_file and key_file"),
        ("[tls]\ncert = 'a'", "[tls] has cert_file, key_file, ca_file"),
    ],
)
def test_mistakes_are_told_without_jargon(tmp_path: Path, text: str, told: str) -> None:
    """The reader knows the setting, and not our types."""
    file = tmp_path / "x.toml"
    file.write_text(text)
    with pytest.raises(ConfigurationError) as refused:
        load(ServerSettings, file, data_dir="d")
    assert told in refused.value.message


@pytest.mark.parametrize("text", ["90", "'90'", "'90s'", "'1m30s'", "90.0"])
def test_durations_have_one_spelling_everywhere(tmp_path: Path, text: str) -> None:
    """Settings in seconds take the texts that definitions and entries have."""
    file = tmp_path / "x.toml"
    file.write_text(f"lease_ttl_s = {text}\n[dns]\nnode_ttl_s = {text.replace('.0', '')}\n")
    found = load(DevSettings, file)
    assert (found.lease_ttl_s, found.dns.node_ttl_s) == (90.0, 90)
    env = {"RAFTREG_LEASE_TTL_S": text.strip("'")}
    assert config.load(DevSettings, flags={}, env=env).lease_ttl_s == 90.0


values = st.recursive(
    st.none() | st.booleans() | st.integers(-2, 99) | st.sampled_from(["", "a", "10s", "{{ x }}"]),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.dictionaries(st.sampled_from(["http", "dns", "soa", "ca_file", "*"]), inner)
    ),
    max_leaves=4,
)


@given(st.dictionaries(st.sampled_from(sorted(TOP)), values, max_size=3))
def test_any_value_of_any_setting_is_taken_or_refused(table: dict[str, Any]) -> None:
    """With a text about the setting, and never in another way."""
    with TemporaryDirectory() as folder, contextlib.suppress(ConfigurationError):
        file = Path(folder) / "consul.json"
        file.write_text(json.dumps(table))
        load(DevSettings, file)
