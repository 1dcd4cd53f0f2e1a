"""Translation of the settings in Consul's agent files.

See https://developer.hashicorp.com/consul/docs/agent/config/config-files. The names of settings in
blocks contain a dot: `ports { http = 80 }` is `ports.http`.
"""

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, Final

from raftreg.config import consul_unused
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
        "dns_config.enable_additional_node_meta_txt": "dns.node_meta_txt",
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
#: Settings that protect HTTPS as they do in Consul, but not the Raft port.
ALSO_FOR_RAFT: Final = ("verify_incoming", "tls.defaults.verify_incoming")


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
TOP: Final = (
    consul_unused.TOP | DEFINITIONS | {each.partition(".")[0] for each in (*_NAMES, *_RULES)}
)
