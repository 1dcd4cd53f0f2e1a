"""A process does not start with an open port, or without a protection that its files ask for."""

from pathlib import Path

import pytest

from raftreg import config
from raftreg.config import AgentSettings, DevSettings, ServerSettings, consul_unused
from raftreg.config.exposure import default_token_is_local
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import ConfigurationError

API, RAFT = 'client = "10.0.0.5"', 'bind = "10.0.0.5"'
HTTPS = 'http_port = -1 https_port = 8501 tls { cert_file = "c" key_file = "k" ca_file = "a"'
RAFT_TLS = {"ca_file": "a", "cert_file": "c", "key_file": "k"}
ENABLED = "acl { enabled = true }"


@pytest.fixture
def load(tmp_path: Path):
    def load(kind, text, *, starts=True, env=None, **flags):
        file = tmp_path / "consul.hcl"
        file.write_text(text)
        flags |= {} if kind is SidecarSettings else {"data_dir": "d"}
        return config.load(kind, flags=flags, env=env or {}, file=file, starts=starts)

    return load


@pytest.mark.parametrize(
    ("kind", "text", "unprotected"),
    [
        (ServerSettings, API, "the API at 10.0.0.5:8500 has no access control"),
        (AgentSettings, API, "the API at 10.0.0.5:8500 has no access control"),
        (AgentSettings, 'client_addr = "127.0.0.1 172.17.0.1"', "172.17.0.1:8500"),
        (ServerSettings, f"{API} {HTTPS} }}", "10.0.0.5:8501"),
        (ServerSettings, f"{API} tls {{ verify_client = true }}", "10.0.0.5:8500"),
        (ServerSettings, f"{API} acl {{ enabled = true enforce = false }}", "audit mode"),
        (ServerSettings, f'{API} acl {{ enabled = true default_policy = "allow" }}', "allows by"),
        (AgentSettings, f'{API} acl {{ tokens {{ agent = "a" default = "b" }} }}', "default token"),
        (ServerSettings, f'{API} {ENABLED} acl_master_token = "root"', "can be guessed"),
        (AgentSettings, f'{API} {ENABLED} acl_agent_master_token = "root"', "agent_recovery"),
        (ServerSettings, f"{RAFT} {ENABLED}", "Raft at 10.0.0.5:8300 has no key"),
        (ServerSettings, 'bind = "::" advertise = "fd00::5"', "Raft at [::]:8300"),
        (ServerSettings, f"{API} {RAFT}", "everything; Raft at"),
        (SidecarSettings, API, "can call as this service"),
    ],
)
def test_an_open_port_needs_acl_open(load, kind, text, unprotected):
    with pytest.raises(ConfigurationError) as refusal:
        load(kind, text)
    fact, remedy = refusal.value.message.split("\n")
    assert unprotected in fact + remedy
    assert "RAFTREG_ACL_OPEN=true" in remedy
    assert load(kind, text, env={"RAFTREG_ACL_OPEN": "true"}).acl.open


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        (ServerSettings, ""),
        (ServerSettings, f'{API} {RAFT} {ENABLED} encrypt_key_file = "k"'),
        (ServerSettings, f"{API} {HTTPS} verify_client = true }}"),
        (ServerSettings, 'dns_listen = ["10.0.0.5"]'),
        (AgentSettings, RAFT),
        (AgentSettings, f"{API} {ENABLED}"),
        (AgentSettings, f'{API} acl {{ agent_token_file = "t" }}'),
        (
            AgentSettings,
            f'{API} invitation_file = "i" acl {{ default_token_file = "lookup-token" }}',
        ),
        (AgentSettings, f'{API} {ENABLED} acl_token = "t" acl {{ default_token_local = false }}'),
        (DevSettings, f"{API} {RAFT}"),
    ],
)
def test_a_protected_or_local_port_needs_no_step(load, kind, text):
    assert not load(kind, text).acl.open


def test_a_server_keeps_its_token_for_lookups_from_the_network(load):
    """The files of `init` before version 0.4 do not say so."""
    text = f'{ENABLED} acl {{ default_token_file = "/etc/raftreg/lookup-token" }}'
    assert default_token_is_local(load(ServerSettings, f"{API} {text}"))
    assert not default_token_is_local(load(ServerSettings, text))
    assert not default_token_is_local(load(AgentSettings, f"{API} {text}"))


def test_a_default_token_from_the_api_is_local(load):
    assert default_token_is_local(load(AgentSettings, f"{API} {ENABLED}"))


def test_one_refusal_names_all_gaps(load):
    with pytest.raises(ConfigurationError, match=r"(?s)encrypt:.*Also, the API .* Raft at"):
        load(ServerSettings, f'{API} {RAFT} encrypt = "c2VjcmV0"')


@pytest.mark.parametrize(
    ("kind", "text", "replacement"),
    [
        (ServerSettings, 'acl_datacenter = "dc1"', {"acl.enabled": True}),
        (ServerSettings, 'encrypt = "c2VjcmV0"', {"encrypt_key_file": "k"}),
        (ServerSettings, "verify_incoming = true", RAFT_TLS),
        (ServerSettings, "tls { internal_rpc { verify_incoming = true } }", RAFT_TLS),
        (ServerSettings, "verify_outgoing = true", RAFT_TLS),
        (AgentSettings, 'encrypt = "c2VjcmV0"', {"tls.outgoing": True}),
        (AgentSettings, "auto_encrypt { tls = true }", {"tls.outgoing": True}),
        (AgentSettings, "tls { defaults { verify_outgoing = true } }", {"tls.outgoing": True}),
        (AgentSettings, 'retry_join = ["provider=aws"]', {"join": ["127.0.0.1"]}),
    ],
)
def test_a_setting_of_consul_needs_its_counterpart(load, kind, text, replacement):
    with pytest.raises(ConfigurationError, match="would have no effect") as refusal:
        load(kind, text, env={"RAFTREG_ACL_OPEN": "true"})
    assert "c2VjcmV0" not in refusal.value.message
    load(kind, text, **replacement)
    load(kind, text, starts=False)


@pytest.mark.parametrize("pattern", [*consul_unused.NEEDED, "http_config.of_a_later_version"])
def test_each_needed_setting_stops_the_start_until_it_is_lifted_by_name(pattern):
    unused = {pattern.replace("*", ""): "x"}
    refusal = consul_unused.refusal(unused, ServerSettings())
    (name,) = unused
    assert refusal.endswith(f"RAFTREG_IGNORED_SETTINGS={name}")
    assert consul_unused.refusal(unused, ServerSettings(ignored_settings=("other",)))
    assert not consul_unused.refusal(unused, ServerSettings(ignored_settings=(name,)))


def test_the_files_of_a_directory_are_held_to_the_rule(load, tmp_path):
    (tmp_path / "d").mkdir()
    (tmp_path / "d/a.hcl").write_text('http_config { allow_write_http_from = ["127.0.0.0/8"] }')
    with pytest.raises(ConfigurationError, match=r"http_config\.allow_write_http_from"):
        load(ServerSettings, "", config_dir=str(tmp_path / "d"))


@pytest.mark.parametrize(
    ("text", "calls"),
    [
        ('default_intention_policy = "deny"', "deny"),
        ('node_name = "a" acl { enabled = true default_policy = "deny" }', "deny"),
        ('node_name = "a" acl { default_policy = "deny" }', "allow"),
        (f'{ENABLED} acl_default_policy = "deny" default_intention_policy = "allow"', "allow"),
    ],
)
def test_consuls_default_policy_also_decides_about_calls(load, text, calls):
    assert load(ServerSettings, text).default_intention_policy == calls
