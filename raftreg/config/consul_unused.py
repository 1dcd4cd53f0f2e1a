"""The rule for settings of Consul without effect: each is harmless, or stops the start. Pure.

A setting is harmless only if `HARMLESS` says so: a protection can't be lost by an omission. Other
settings stop the start, unless raftreg's settings give the same protection, or `ignored_settings`
names them.
"""

from collections.abc import Callable, Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from raftreg.config.addresses import is_loopback
from raftreg.config.processes import AgentSettings, ProcessSettings, ServerSettings


class Counterpart(NamedTuple):
    """The replacement of a setting, and whether a process has it or does not need it."""

    instead: str
    holds: Callable[[ProcessSettings], bool] = lambda _: False


def _is_agent(settings: ProcessSettings) -> bool:
    return isinstance(settings, AgentSettings)


def _has_key(settings: ProcessSettings) -> bool:
    """Return whether strangers can't pose as a server towards this process."""
    if isinstance(settings, ServerSettings):
        return settings.raft_is_protected
    return settings.tls.outgoing or not _is_agent(settings)


def _has_tls(settings: ProcessSettings) -> bool:
    """Return whether all connections between servers and agents are encrypted and verified."""
    if _is_agent(settings):
        return settings.tls.outgoing
    is_plain = isinstance(settings, ServerSettings) and not settings.cert_file
    return not is_plain and all(map(is_loopback, settings.http_hosts))


_TLS: Final = (
    "agents need tls.outgoing = true; servers need ca_file, cert_file and key_file of a CA for "
    "servers only, and HTTPS. See docs/operations/tls.md"
)
_DOWN_POLICY: Final = Counterpart("without servers, an agent decides by its last copy of tokens")
_KEY_LIST: Final = Counterpart("the right to read keys also lists them")
_ONE_PARTITION: Final = Counterpart("raftreg has no segments and no partitions")
_FIREWALL: Final = Counterpart("use access control, and a firewall")
_NO_LIMIT: Final = Counterpart("raftreg limits no rate by client: see docs/operations/overload.md")
_VOTES: Final = Counterpart("each server of raftreg votes", _is_agent)
_JOIN_WAN: Final = Counterpart("`raftreg datacenter join` joins datacenters", _is_agent)
#: Patterns of settings that protect something, or that programs rely on. The first match counts.
NEEDED: Final[Mapping[str, Counterpart]] = {
    "acl.down_policy": _DOWN_POLICY,
    "acl.enable_key_list_policy": _KEY_LIST,
    "acl_datacenter": Counterpart("set acl.enabled = true", lambda it: it.acl.enabled),
    "acl_down_policy": _DOWN_POLICY,
    "acl_enable_key_list_policy": _KEY_LIST,
    "audit*": Counterpart("see docs/guides/history.md"),
    "auto_config*": Counterpart("`raftreg join` sets a host up", _has_tls),
    "auto_encrypt*": Counterpart(_TLS, _has_tls),
    "ca_path": Counterpart(
        "tls.ca_file takes one file with all CAs", lambda it: bool(it.tls.ca_file)
    ),
    "config_entries": Counterpart(
        "`raftreg config write` and config_entries_dir take this file", _is_agent
    ),
    "connect.ca_*": Counterpart("the mesh has only its built-in CA", _is_agent),
    "discard_check_output": Counterpart("raftreg stores the outputs of checks"),
    "enable_agent_tls_for_checks": Counterpart("checks use the CAs of the system"),
    "encrypt": Counterpart(
        "servers need the key in encrypt_key_file; agents have no key, but tls.outgoing = true",
        _has_key,
    ),
    "http_config.allow_write_http_from": _FIREWALL,
    "http_config.block_endpoints": Counterpart("use access control"),
    "limits.request_limits*": _NO_LIMIT,
    "limits.rpc_*": _NO_LIMIT,
    "non_voting_server": _VOTES,
    "partition": _ONE_PARTITION,
    "primary_gateways": _JOIN_WAN,
    "read_replica": _VOTES,
    "request_limits*": _NO_LIMIT,
    "retry_join": Counterpart(
        "name the servers in join; cloud auto-join is not supported", lambda it: bool(it.join)
    ),
    "retry_join_wan": _JOIN_WAN,
    "segment": _ONE_PARTITION,
    "segments*": _ONE_PARTITION,
    "serf_allowed_cidrs_lan": _FIREWALL,
    "serf_allowed_cidrs_wan": _FIREWALL,
    "start_join": Counterpart("name the servers in join", lambda it: bool(it.join)),
    "start_join_wan": _JOIN_WAN,
    "tls_cipher_suites": Counterpart("raftreg has the cipher suites of Python"),
    "tls_min_version": Counterpart("HTTPS accepts TLS 1.2"),
    "verify_incoming": Counterpart(_TLS, lambda it: _is_agent(it) or _has_tls(it)),
    "verify_incoming_rpc": Counterpart(_TLS, lambda it: _is_agent(it) or _has_tls(it)),
    "verify_outgoing": Counterpart(_TLS, _has_tls),
    "verify_server_hostname": Counterpart(_TLS, _has_tls),
    "watches*": Counterpart("`raftreg watch` runs programs on changes"),
}
_UNKNOWN: Final = Counterpart("raftreg has no such setting")
#: Patterns of settings without which nothing is less protected.
HARMLESS: Final = """
    acl.*_ttl acl.enable_token_persistence acl.enable_token_replication acl.tokens.replication
    acl_enforce_version_8 acl_replication_token acl_ttl addresses.grpc* advertise_reconnect_timeout
    auto_reload_config autopilot.* bootstrap bootstrap_expect ca_file cache.* cert_file
    check_update_interval cloud.* connect.enabled connect.enable_mesh_gateway_wan_federation
    default_intention_policy default_query_time disable_anonymous_signature disable_coordinates
    disable_host_node_id disable_http_unprintable_char_filter disable_keyring_file
    disable_remote_exec disable_update_check discovery_max_stale dns_config.cache_max_age
    dns_config.prefer_namespace dns_config.use_cache enable_acl_replication
    enable_central_service_config enable_debug enable_syslog encrypt_verify_incoming
    encrypt_verify_outgoing experiments gossip_lan.* gossip_wan.* http_config.response_headers.*
    http_config.use_cache key_file leave_on_terminate license_path limits.*_timeout
    limits.kv_max_value_size limits.txn_max_req_len locality.region log_file log_rotate_bytes
    log_rotate_duration log_rotate_max_files max_query_time peering.* performance.* pid_file
    ports.*_m??_port ports.grpc ports.grpc_tls ports.serf_?an ports.server primary_datacenter
    primary_gateways_interval protocol raft_boltdb.* raft_logstore.* raft_protocol
    raft_snapshot_interval raft_snapshot_threshold raft_trailing_logs reconnect_timeout
    reconnect_timeout_wan rejoin_after_leave reporting.* retry_interval retry_interval_wan retry_max
    retry_max_wan rpc.* serf_lan serf_wan server server_name server_rejoin_age_max session_ttl_min
    skip_leave_on_interrupt syslog_facility tagged_addresses.* telemetry.* tls.grpc.*
    tls_prefer_server_cipher_suites translate_wan_addrs ui ui_config.* ui_content_path ui_dir
    use_streaming_backend xds.*
    """.split()  # noqa: SIM905  # a table
_DOWN_POLICIES: Final = ("allow", "async-cache", "extend-cache")
#: Values with which a setting of `NEEDED` asks for no protection that raftreg lacks.
_HARMLESS_VALUES: Final = {
    "acl.down_policy": _DOWN_POLICIES,
    "acl_down_policy": _DOWN_POLICIES,
    "partition": ("default",),
    "tls_min_version": ("tls10", "tls11", "tls12", "TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2"),
}
#: Names at the top of a file: settings and blocks.
TOP: Final = frozenset(each.partition(".")[0].rstrip("*") for each in (*NEEDED, *HARMLESS))


def is_harmless(name: str, value: object) -> bool:
    """Return whether nothing is less protected without a setting, whatever the others are."""
    return value in _HARMLESS_VALUES.get(_plain(name), ()) or _matches(name, HARMLESS) is not None


def refusal(unused: Mapping[str, object], settings: ProcessSettings) -> str:
    """Return why a process can't do without these settings, and what to change; "" if it can."""
    lost = {}
    for name, value in unused.items():
        pattern = _matches(name, NEEDED) or name
        counterpart = NEEDED.get(pattern, _UNKNOWN)
        shown = pattern.rstrip("*") if "." not in pattern else name  # a block is named once
        is_ignored = {name, shown, name.partition(".")[0]} & {*settings.ignored_settings}
        if not (is_harmless(name, value) or is_ignored or counterpart.holds(settings)):
            lost[shown] = counterpart.instead
    if not lost:
        return ""
    lines = "".join(f"\n  - {name}: {instead}" for name, instead in lost.items())
    names = ",".join((*settings.ignored_settings, *lost))
    return (
        f"these settings of Consul would have no effect:{lines}\nMake these changes, or do without "
        f"the settings: remove them, or set RAFTREG_IGNORED_SETTINGS={names}"
    )


def _plain(name: str) -> str:
    """Return the name that a setting of the block `tls` had at the top of a file."""
    return name.rpartition(".")[2] if name.startswith("tls.") else name


def _matches(name: str, patterns: Iterable[str]) -> str | None:
    names = (name, _plain(name))
    return next((it for it in patterns if any(fnmatchcase(each, it) for each in names)), None)
