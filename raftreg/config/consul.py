"""Translation of the settings in Consul's agent files.

See https://developer.hashicorp.com/consul/docs/agent/config/config-files. The names of settings in
blocks contain a dot: `ports { http = 80 }` is `ports.http`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, Final

from raftreg.config.addresses import split_host_port
from raftreg.config.templates import expanded
from raftreg.config.tls import TlsSettings
from raftreg.errors import ConfigurationError


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


#: Definitions that may be in the same file as settings. They are read from `config_dir`.
DEFINITIONS: Final = frozenset({"service", "services", "check", "checks", "config_entries"})
#: The default of `zone` in `node_meta`.
ZONE: Final = "locality.zone"
#: Settings with the same meaning and another name.
_NAMES: Final[Mapping[str, str]] = MappingProxyType(
    {
        "acl.tokens.agent_master": "acl.tokens.agent_recovery",
        "acl.tokens.master": "acl.tokens.initial_management",
        "acl_agent_master_token": "acl.tokens.agent_recovery",
        "acl_agent_token": "acl.tokens.agent",
        "acl_default_policy": "acl.default_policy",
        "acl_master_token": "acl.tokens.initial_management",
        "acl_token": "acl.tokens.default",
        "addresses.dns": "dns_listen",
        "addresses.http": "http_listen",
        "addresses.https": "https_listen",
        "advertise_addr": "advertise",
        "advertise_addr_ipv4": "advertise",
        "advertise_addr_ipv6": "advertise",
        "advertise_addr_wan": "advertise_wan",
        "advertise_addr_wan_ipv4": "advertise_wan",
        "advertise_addr_wan_ipv6": "advertise_wan",
        "alt_domain": "dns.alt_domain",
        "bind_addr": "bind",
        "client_addr": "client",
        "dns_config.a_record_limit": "dns.a_record_limit",
        "dns_config.allow_stale": "dns.allow_stale",
        "dns_config.disable_compression": "dns.disable_compression",
        "dns_config.enable_truncate": "dns.enable_truncate",
        "dns_config.max_stale": "dns.max_stale_s",
        "dns_config.node_meta_txt": "dns.node_meta_txt",
        "dns_config.node_ttl": "dns.node_ttl_s",
        "dns_config.only_passing": "dns.only_passing",
        "dns_config.recursor_strategy": "dns.recursor_strategy",
        "dns_config.recursor_timeout": "dns.recursor_timeout_s",
        "dns_config.service_ttl": "dns.service_ttl",
        "dns_config.soa.expire": "dns.soa_expire_s",
        "dns_config.soa.min_ttl": "dns.soa_min_ttl_s",
        "dns_config.soa.refresh": "dns.soa_refresh_s",
        "dns_config.soa.retry": "dns.soa_retry_s",
        "dns_config.udp_answer_limit": "dns.udp_answer_limit",
        "domain": "dns.domain",
        "enable_local_script_checks": "enable_script_checks",
        "limits.http_max_conns_per_client": "http.connections_per_client_max",
        "node_name": "node",
        "ports.dns": "dns_port",
        "ports.http": "http_port",
        "ports.https": "https_port",
        "ports.server": "raft_port",
        "reconnect_timeout": "reap_after_s",
        "session_ttl_min": "session_ttl_min_s",
        "tls.defaults.ca_file": "tls.ca_file",
        "tls.defaults.cert_file": "tls.cert_file",
        "tls.defaults.key_file": "tls.key_file",
        "tls.defaults.verify_incoming": "tls.verify_client",
        "tls.https.ca_file": "tls.ca_file",
        "tls.https.cert_file": "tls.cert_file",
        "tls.https.key_file": "tls.key_file",
        "tls.https.verify_incoming": "tls.verify_client",
        "unix_sockets.mode": "http.unix_socket_mode",
        "verify_incoming": "tls.verify_client",
        "verify_incoming_https": "tls.verify_client",
    }
)
_OUTGOING: Final = "agents call servers by HTTPS with `outgoing = true` in the table [tls]"
_DEFINITION: Final = "definitions are read from the directory `config_dir`"
#: Settings without a counterpart, with their replacement.
INSTEAD: Final[Mapping[str, str]] = MappingProxyType(
    {
        "auto_encrypt": "servers issue no certificates to agents; `raftreg tls cert create` does",
        "ca_path": "`ca_file` takes one file with all CA certificates",
        "check": _DEFINITION,
        "checks": _DEFINITION,
        "config_entries": "`raftreg config write` and `config_entries_dir` take this file",
        "encrypt": "servers read their shared key from the file in `encrypt_key_file`",
        "retry_join": "name the servers; cloud auto-join is not supported",
        "service": _DEFINITION,
        "services": _DEFINITION,
        "server": "`raftreg server` starts a server, `raftreg agent` an agent",
        "verify_outgoing": _OUTGOING,
        "verify_server_hostname": _OUTGOING,
        "watches": "`raftreg watch` runs programs on changes",
    }
)
#: Further settings of Consul, without effect. Any other name is an error.
_OTHERS: Final = _words(
    """
    acl_datacenter acl_down_policy acl_enable_key_list_policy acl_enforce_version_8
    acl_replication_token acl_ttl
    advertise_reconnect_timeout audit auto_config auto_reload_config autopilot bootstrap
    bootstrap_expect cache check_update_interval cloud connect default_intention_policy
    default_query_time disable_anonymous_signature disable_coordinates disable_host_node_id
    disable_http_unprintable_char_filter disable_keyring_file disable_remote_exec
    disable_update_check discard_check_output discovery_max_stale enable_acl_replication
    enable_agent_tls_for_checks enable_central_service_config enable_debug enable_syslog
    encrypt_verify_incoming encrypt_verify_outgoing experiments gossip_lan gossip_wan http_config
    leave_on_terminate license_path locality log_file log_json log_rotate_bytes
    log_rotate_duration log_rotate_max_files max_query_time non_voting_server partition
    peering performance pid_file primary_datacenter primary_gateways primary_gateways_interval
    protocol raft_boltdb raft_logstore raft_protocol raft_snapshot_interval
    raft_snapshot_threshold raft_trailing_logs read_replica reconnect_timeout_wan
    rejoin_after_leave reporting request_limits retry_interval retry_interval_wan retry_join_wan
    retry_max retry_max_wan rpc segment segments serf_allowed_cidrs_lan serf_allowed_cidrs_wan
    serf_lan serf_wan server_name server_rejoin_age_max skip_leave_on_interrupt start_join
    start_join_wan syslog_facility tagged_addresses telemetry tls_cipher_suites tls_min_version
    tls_prefer_server_cipher_suites translate_wan_addrs ui ui_config ui_content_path ui_dir
    use_streaming_backend verify_incoming_rpc xds
    """
)
#: Settings without effect in the block `acl`, which raftreg has too. Any other name is an error.
_ACL: Final = _words(
    """
    down_policy enable_key_list_policy enable_token_persistence enable_token_replication
    msp_disable_bootstrap policy_ttl role_ttl token_ttl tokens.managed_service_provider
    tokens.replication
    """
)
_LEVELS: Final = MappingProxyType({"trace": "debug", "warn": "warning", "err": "error"})
#: Settings that a more specific one overrides.
_DEFAULTS: Final = _words(
    """
    advertise_addr_ipv4 advertise_addr_ipv6 advertise_addr_wan_ipv4 advertise_addr_wan_ipv6
    ca_file cert_file key_file verify_incoming
    """
)
#: At the top of a file of raftreg, these are the files of the Raft port.
CERTIFICATES: Final = ("ca_file", "cert_file", "key_file")
_OWN_TLS: Final = TlsSettings.__struct_fields__
#: Blocks with some supported settings.
_PARTLY: Final = _words("acl addresses dns_config limits locality ports tls unix_sockets")


def translated(name: str, value: Any) -> dict[str, Any]:
    """Translate a setting of Consul.

    Args:
        name: Name of the setting, with a dot after each block around it.
        value: Its value in the file.

    Returns:
        The settings of raftreg with the same meaning, by name; {} if there are none.

    Raises:
        ConfigurationError: The value is not supported.
    """
    if name.startswith("tls.") and name.count(".") == 1:
        raise ConfigurationError(f"unknown setting; [tls] has {', '.join(_OWN_TLS)}")
    rule = _RULES.get(name)
    if rule is not None:
        return rule(value)
    return {_NAMES[name]: value} if name in _NAMES else {}


def has_rule(name: str) -> bool:
    """Return whether a setting of Consul has another name or another form here."""
    return name in _NAMES or name in _RULES


def is_default(name: str) -> bool:
    """Return whether a more specific setting of the same file overrides this one."""
    return name.removeprefix("tls.defaults.") in _DEFAULTS


def is_known(name: str) -> bool:
    """Return whether a name is a setting of Consul, or is in one of its blocks."""
    block, _, field = name.partition(".")
    return field in _ACL if block == "acl" else block in TOP


def warnings(unused: Iterable[str]) -> list[str]:
    """Describe settings without effect, with the replacement where there is one."""
    texts: dict[str, None] = {}
    rest = set()
    for name in unused:
        top = name.partition(".")[0]
        if top == "tls":  # its fields are named as the former settings at the top
            top = name.rpartition(".")[2]
        if top in INSTEAD:
            texts[f"{top}: {INSTEAD[top]}"] = None
        else:
            rest.add(name if name.partition(".")[0] in _PARTLY else top)
    return [*texts, *([f"settings without effect: {', '.join(sorted(rest))}"] if rest else [])]


def _join(value: Any) -> dict[str, Any]:
    """Return servers without ports: Consul's files have the port of its gossip protocol."""
    texts = [expanded(each) for each in _texts(value) if "provider=" not in each]
    hosts = [split_host_port(word, 1)[0] for text in texts for word in text.split()]
    return {"join": hosts} if hosts else {}


def _bootstrap(value: Any) -> dict[str, Any]:
    return {"bootstrap_expect": 1} if value else {}


def _log_level(value: Any) -> dict[str, Any]:
    return {"log_level": _LEVELS.get(str(value).lower(), str(value))}


def _log_json(value: Any) -> dict[str, Any]:
    return {"log_format": "json" if value else "text"}


def _certificates(field: str) -> Callable[[Any], dict[str, Any]]:
    """Return the rule for one of `CERTIFICATES`, which is also the default for HTTPS."""
    return lambda value: {field: value, f"tls.{field}": value}


def _texts(value: Any) -> list[str]:
    return [str(each) for each in (value if isinstance(value, list) else [value])]


_RULES: Final[Mapping[str, Callable[[Any], dict[str, Any]]]] = MappingProxyType(
    {
        "bootstrap": _bootstrap,
        "log_json": _log_json,
        "log_level": _log_level,
        "retry_join": _join,
        "start_join": _join,
        **{name: _certificates(name) for name in CERTIFICATES},
    }
)
#: Names at the top of a file: settings and blocks.
TOP: Final = _OTHERS | INSTEAD.keys() | {each.partition(".")[0] for each in (*_NAMES, *_RULES)}
