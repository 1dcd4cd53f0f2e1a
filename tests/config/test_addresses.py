"""Where a process listens, and which address it announces."""

import socket
import threading
from pathlib import Path
from typing import Any

import pytest

from raftreg import config
from raftreg.config import AgentSettings, DevSettings, ServerSettings, interfaces
from raftreg.errors import ConfigurationError
from tests.config.conftest import Host

LOCAL, DOCKER, OWN = "127.0.0.1", "172.17.0.1", "10.77.0.5"
HTTPS = 'ports { https = 8501 } tls { https { cert_file = "c" key_file = "k" } }'
KEY = 'encrypt_key_file = "k"'
OPEN = {"RAFTREG_ACL_OPEN": "true"}


class Loader:
    """Loads settings from the text of a file, and keeps the warnings."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.warnings: list[str] = []

    def __call__(self, kind: Any, text: str, name: str = "a.hcl", **flags: Any) -> Any:
        """Return the settings."""
        file = self.folder / name
        file.write_text(text)
        flags = {"data_dir": "d", **flags}
        return config.load(kind, flags=flags, env=OPEN, file=file, warn=self.warnings.append)

    def warned(self, text: str) -> bool:
        """Return whether a warning has this text."""
        return any(text in warning for warning in self.warnings)


@pytest.fixture
def load(tmp_path: Path) -> Loader:
    return Loader(tmp_path)


@pytest.mark.parametrize(
    ("text", "http", "dns"),
    [
        ("", (LOCAL,), (LOCAL,)),
        ('client_addr = ""', (LOCAL,), (LOCAL,)),
        (f'client_addr = "{LOCAL} {DOCKER}"', (LOCAL, DOCKER), (LOCAL, DOCKER)),
        (f'client = ["{LOCAL}", "[0:0::1]", "{LOCAL}"]', (LOCAL, "::1"), (LOCAL, "::1")),
        (f'client_addr = "0.0.0.0" addresses {{ http = "{LOCAL}" }}', (LOCAL,), ("0.0.0.0",)),
        ('addresses { dns = "{{ GetPrivateIP }} 127.0.0.53" }', (LOCAL,), (OWN, "127.0.0.53")),
        ('client_addr = "0.0.0.0" addresses { http = "unix:///a" }', (), ("0.0.0.0",)),
        (f'client_addr = "unix:///a {DOCKER}"', (DOCKER,), (DOCKER,)),
        (f'dns_listen = ["{DOCKER}"] dns_port = -1', (LOCAL,), ()),
    ],
)
def test_each_protocol_listens_where_the_file_says(
    load: Loader, text: str, http: tuple[str, ...], dns: tuple[str, ...]
) -> None:
    found = load(AgentSettings, text)
    assert (found.http_hosts, found.https_hosts, found.dns_hosts) == (http, (), dns)
    assert found.http.unix_socket == ("/a" if "unix" in text else "")
    assert config.addresses.is_address(found.client)
    assert load.warnings == []


def test_flags_and_variables_take_lists_and_templates() -> None:
    env = {"RAFTREG_DNS_LISTEN": '{{ GetInterfaceIP "docker0" }},::1'}
    flags = {"client": f"{LOCAL},{OWN}", "https_listen": (OWN,), "bind": "{{ GetPrivateIP }}"}
    found = config.load(DevSettings, flags=flags, env=env)
    assert (found.http_hosts, found.dns_hosts) == ((LOCAL, OWN), (DOCKER, "::1"))
    assert (found.client, found.https_listen, found.bind) == (LOCAL, (OWN,), OWN)
    assert found.server("d").agent().dns_hosts == found.dns_hosts


def test_a_unix_socket_that_is_not_served_is_named(load: Loader) -> None:
    found = load(AgentSettings, 'addresses { http = "unix:///a unix:///b" https = "unix:///c" }')
    assert found.local_http == "unix:///a"
    assert [text.partition(":")[0] for text in load.warnings] == [
        "http is not served on /b",
        "https is not served on /c",
    ]


@pytest.mark.parametrize(
    ("text", "public", "secure"),
    [
        ('client = "0.0.0.0"', f"{OWN}:8500", ""),
        ('client = "::"', f"{OWN}:8500", ""),
        (f'client = "{LOCAL} {DOCKER} {OWN}"', f"{OWN}:8500", ""),
        (f'client = "{DOCKER} 192.168.1.5"', "192.168.1.5:8500", ""),
        (f'client = "{LOCAL} {DOCKER}"', "", ""),
        (f'client = "{OWN}" advertise = "203.0.113.9"', "203.0.113.9:8500", ""),
        ('client = "0.0.0.0" advertise = "fd00::5"', "", ""),
        ('client = "::" advertise = "fd00::5"', "[fd00::5]:8500", ""),
        (f'client = "0.0.0.0" {HTTPS}', f"{OWN}:8500", f"https://{OWN}:8501"),
        (f'https_listen = "::" {HTTPS}', f"https://{OWN}:8501", f"https://{OWN}:8501"),
    ],
)
def test_a_server_announces_only_listeners_that_other_hosts_reach(
    load: Loader, text: str, public: str, secure: str
) -> None:
    found = load(ServerSettings, f'bind = "{OWN}" {text}')
    assert (found.public_http, found.public_https) == (public, secure)
    assert found.agent().public_http == public


def test_a_server_in_an_ipv6_network_names_the_right_wildcard(load: Loader) -> None:
    load(ServerSettings, 'bind = "fd00::5" client = "0.0.0.0"')
    assert load.warned("write :: instead")


def test_a_cluster_on_one_host_announces_loopback() -> None:
    assert ServerSettings(bind="127.0.0.2").public_http == "127.0.0.1:8500"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", LOCAL),
        ('retry_join = ["10.77.0.1"]', OWN),
        ('retry_join = ["192.168.1.1"]', "192.168.1.5"),
        ('join = ["fd00::11"]', "fd00::5"),
        ('join = ["near.example:8500"]', "192.168.1.5"),
        ('join = ["not-yet.example"]', OWN),
        ('join = ["myself", "192.168.1.1"]', "192.168.1.5"),
        ('join = ["myself", "LOCALHOST.", "127.0.0.2:1"] client = "0.0.0.0"', LOCAL),
        ('join = ["192.168.1.1"] bind_addr = "0.0.0.0"', "192.168.1.5"),
        ('bind_addr = "0.0.0.0"', OWN),
        ('bind_addr = "[::]"', "fd00::5"),
        ('client = "0.0.0.0"', OWN),
        ('client = "192.168.1.5"', "192.168.1.5"),
        (f'client = "{LOCAL} {DOCKER}"', LOCAL),
        ('advertise_addr = "10.0.0.1" advertise_addr_ipv6 = "fd00::1"', "10.0.0.1"),
    ],
)
@pytest.mark.parametrize("kind", [AgentSettings, ServerSettings])
def test_the_address_of_the_host_is_found(
    load: Loader, host: Host, kind: type, text: str, expected: str
) -> None:
    host.names = {"near.example": ["fd00::1", "192.168.1.1"], "myself": ["127.0.1.1"]}
    assert load(kind, text).address == expected
    assert not load.warned("this host announces")


@pytest.mark.parametrize("bind", ["", 'bind = "0.0.0.0"'])
@pytest.mark.parametrize(
    ("join", "of_name", "expected"),
    [
        ('["tasks.not-yet"]', "192.168.1.5", "192.168.1.5"),
        ('["tasks.not-yet"]', "127.0.1.1", OWN),
        ('["tasks.not-yet"]', DOCKER, OWN),
        ('["10.77.0.1"]', "192.168.1.5", OWN),
        ("[]", "192.168.1.5", OWN),
    ],
)
def test_the_host_name_decides_while_no_server_has_an_address(
    load: Loader, host: Host, bind: str, join: str, of_name: str, expected: str
) -> None:
    """In Docker Swarm the default route leads to a bridge that other machines can't reach."""
    host.names[socket.gethostname()] = [of_name]
    assert load(AgentSettings, f'{bind} client = "0.0.0.0" join = {join}').address == expected


def test_a_resolver_that_does_not_answer_does_not_stop_the_start(
    load: Loader, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = threading.Event()
    monkeypatch.setattr(interfaces, "RESOLVE_S_MAX", 0.01)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: released.wait() and [])
    try:
        assert load(AgentSettings, 'join = ["servers.example"]').address == OWN
    finally:
        released.set()


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        ("eth0=8.8.1.5/24 eth1=10.0.0.5/24", "10.0.0.5"),
        ("eth0=8.8.1.5/24 docker0=172.17.0.1/16", "8.8.1.5"),
        ("eth1=10.0.0.5/24 down0=10.1.0.5/24 dummy0=169.254.1.1/32", "10.0.0.5"),
        ("eth0=fd00::5/64", "fd00::5"),
        ("eth1=10.0.0.5/24 eth2=10.1.0.5/24", LOCAL),
        ("", LOCAL),
    ],
)
def test_without_a_route_the_private_address_is_taken(
    load: Loader, host: Host, addresses: str, expected: str
) -> None:
    host.has(addresses)
    assert load(AgentSettings, 'join = ["not-yet.example"]').address == expected
    assert load.warned("this host announces 127.0.0.1") is (expected == LOCAL)


def test_a_wildcard_does_not_guess_between_equal_addresses(load: Loader, host: Host) -> None:
    host.has("eth1=10.0.0.5/24 eth2=10.1.0.5/24")
    with pytest.raises(ConfigurationError, match=r"--advertise .*10\.0\.0\.5, 10\.1\.0\.5"):
        load(ServerSettings, 'bind = "0.0.0.0"')
    assert load(ServerSettings, 'bind = "0.0.0.0"', advertise="10.1.0.5").address == "10.1.0.5"


def test_loopback_is_kept_if_it_is_written_but_with_a_warning(load: Loader) -> None:
    assert load(AgentSettings, f'bind = "{LOCAL}" join = ["10.77.0.1"]').address == LOCAL
    assert load.warned("this host announces 127.0.0.1")


def test_dev_stays_on_loopback(load: Loader) -> None:
    assert load(DevSettings, 'client = "0.0.0.0"').address == LOCAL


@pytest.mark.parametrize(
    ("text", "bind", "advertise", "warns"),
    [
        (f'join = ["10.77.0.1"] {KEY}', OWN, OWN, False),
        (f'client = "0.0.0.0" {KEY}', "0.0.0.0", OWN, False),
        (f'join = ["10.77.0.1"] advertise = "1.2.3.4" {KEY}', "0.0.0.0", "1.2.3.4", False),
        (f'join = ["127.0.0.1:8301"] {KEY}', LOCAL, "", False),
        ('join = ["10.77.0.1"]', LOCAL, "", True),
        (f'advertise = "{OWN}" bootstrap_expect = 3', LOCAL, OWN, True),
        ('client = "0.0.0.0" bootstrap_expect = 1', LOCAL, "", False),
    ],
)
def test_only_a_protected_raft_port_is_opened_without_bind(
    load: Loader, text: str, bind: str, advertise: str, warns: bool
) -> None:
    found = load(ServerSettings, text)
    assert (found.bind, found.advertise) == (bind, advertise)
    assert load.warned("its Raft port stays on 127.0.0.1") is warns


@pytest.mark.parametrize("kind", [AgentSettings, ServerSettings])
def test_ipv6_in_join_gets_brackets(load: Loader, kind: type) -> None:
    given = ("fd00::11", "[fd00::12]", "[fd00::13]:1", "fe80::1%eth0", "A.example.:2")
    found = load(kind, "", join=given)
    assert found.join == ("[fd00::11]", "[fd00::12]", "[fd00::13]:1", "[fe80::1%eth0]", given[-1])
    assert found.join_names == ("A.example.",)


CERTIFICATES = 'ca_file = "ca" cert_file = "c" key_file = "k"'


@pytest.mark.parametrize("form", [CERTIFICATES, f"tls {{ defaults {{ {CERTIFICATES} }} }}"])
def test_the_ca_of_consul_does_not_admit_servers(load: Loader, form: str) -> None:
    text = f'server = true bind_addr = "{OWN}" {form}'
    assert not load(ServerSettings, text).raft_is_protected
    found = load(ServerSettings, text, encrypt_key_file="key")
    assert (found.ca_file, found.cert_file, found.tls.ca_file) == ("", "", "ca")
    found = load(ServerSettings, text, ca_file="own", cert_file="a", key_file="b")
    assert (found.ca_file, found.tls.ca_file) == ("own", "ca")


def test_own_files_name_the_ca_of_the_raft_port(load: Loader) -> None:
    assert load(ServerSettings, f'bind = "{OWN}" {CERTIFICATES}').ca_file == "ca"
    toml = 'node_name = "a"\n' + CERTIFICATES.replace('" ', '"\n')
    assert load(ServerSettings, toml, "a.toml").ca_file == "ca"


def test_certificates_beside_the_definitions_are_those_of_consul(load: Loader) -> None:
    (load.folder / "tls.hcl").write_text(CERTIFICATES)
    assert load(ServerSettings, "", "a.toml", config_dir=str(load.folder)).ca_file == ""


def test_a_file_with_auto_encrypt_starts_without_https(load: Loader) -> None:
    text = "auto_encrypt { tls = true } ports { https = 8501 } tls { outgoing = true }"
    assert load(AgentSettings, text).https_hosts == ()
    assert load.warned("port 8501 stays closed")
    assert load(AgentSettings, f"{text} {CERTIFICATES}").https_hosts == (LOCAL,)
    with pytest.raises(ConfigurationError, match="HTTPS needs cert_file"):
        load(AgentSettings, text, http_port=-1)


def test_the_settings_of_a_test_server_start(load: Loader) -> None:
    """Test suites generate such JSON: all ports, no certificate, and empty blocks."""
    text = """{"node_name": "n", "node_id": "", "bind_addr": "127.0.0.1", "server": true,
    "bootstrap": true, "addresses": {}, "acl": {"tokens": {}}, "connect": {"enabled": true},
    "ports": {"dns": 1, "http": 2, "https": 3, "serf_lan": 4, "server": 5}}"""
    found = load(DevSettings, text, "a.json")
    assert (found.local_http, found.https_hosts) == ("127.0.0.1:2", ())


def test_names_are_spelled_as_consul_compares_them(load: Loader) -> None:
    """The datacenter is in stored data and in certificates, so its spelling stays."""
    found = load(
        AgentSettings,
        """node_name = "Web-1" datacenter = "EU" domain = "Corp.Example." alt_domain = ".Alt."
        node_id = "AAAAAAAA-bbbb-cccc-dddd-eeeeeeeeeeee" """,
    )
    assert (found.node, found.datacenter) == ("Web-1", "EU")
    assert (found.dns.domain, found.dns.alt_domain) == ("corp.example", "alt")
    assert found.node_id == "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"
    assert load.warned("Consul turns EU into eu")


def test_tokens_for_definition_files_and_recovery_are_read(load: Loader) -> None:
    text = 'acl { tokens { config_file_service_registration = "f" agent_master = "r" } }'
    acl = load(AgentSettings, text).acl
    assert (acl.token("config_file_service_registration"), acl.token("agent_recovery")) == (
        "f",
        "r",
    )
    assert load.warnings == []


def test_a_text_setting_below_node_meta_is_reported(load: Loader) -> None:
    found = load(AgentSettings, '[node_meta]\ndatacenter = "a"\nclient = "::"', "a.toml")
    assert found.node_meta == {"datacenter": "a", "client": "::"}
    assert len(load.warnings) == 1
    assert load.warned("client in [node_meta] is metadata")


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (f'bind_addr = "{OWN}" {CERTIFICATES}', AgentSettings),
        ("server = true", ServerSettings),
        ("bootstrap_expect = 3", ServerSettings),
        ("forget_after_s = 30", AgentSettings),
    ],
)
def test_a_file_shows_its_process(tmp_path: Path, text: str, kind: type) -> None:
    (tmp_path / "a.hcl").write_text(text)
    assert config.process_kind(env={}, file=tmp_path / "a.hcl") is kind
