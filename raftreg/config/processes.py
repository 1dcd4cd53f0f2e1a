"""Settings of the long-running processes: server, agent, and both in one for development."""

from pathlib import Path
from typing import Annotated, Any, Final, Literal

import msgspec

from raftreg.config.acl import AccessSettings
from raftreg.config.addresses import (
    DNS_PORT_DEFAULT,
    HTTP_PORT_DEFAULT,
    RAFT_PORT_DEFAULT,
    covers,
    is_address,
    is_loopback,
    is_wildcard,
    join_host_port,
)
from raftreg.config.authority import HTTPS_CA, OWN_HTTPS, OWN_RAFT, OWN_RAFT_CA
from raftreg.config.backup import BackupSettings
from raftreg.config.chaos import ChaosDevSettings, ChaosHostSettings
from raftreg.config.dns import DnsSettings
from raftreg.config.fields import Count, Flag, Label, NodeId, NodeMeta, OptionalPort, Port, Seconds
from raftreg.config.history import HistorySettings
from raftreg.config.http import HttpLimits
from raftreg.config.interfaces import is_local_only
from raftreg.config.node_name import short_host_name
from raftreg.config.tls import TlsSettings

#: `raftreg.core.levels.OLDEST`, which this layer may not import.
OLDEST_LEVEL: Final = 4
#: Half of `RESTORE_BYTES_MAX`, so that the backup of a full store can be restored.
QUOTA_BYTES_DEFAULT: Final = 512 << 20
#: End of the name of the data directory of `raftreg dev`, which is deleted at its exit.
DEV_DIRECTORY_SUFFIX: Final = ".raftreg-dev"

LogFormat = Annotated[Literal["text", "json"], Flag(help="Format of log lines.")]
LogLevel = Annotated[
    Literal["debug", "info", "warning", "error"], Flag(help="Lowest level of log lines on stderr.")
]
_JOIN = "Server to contact to join the cluster. Repeatable."
_FOUND = "the address on the route to --join"
_LISTEN = "Address that {} listens on. Repeatable."
_DataDir = Annotated[
    str, Flag(help="Data directory. Do not share it between processes.", metavar="DIR")
]
_ConfigEntriesDir = Annotated[
    str,
    Flag(help="Directory of initial configuration entries (*.json, *.hcl, *.toml).", metavar="DIR"),
]


class ExternalCheckSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Checks of hosts without an agent, run by the servers.

    Attributes:
        enabled: Run these checks. Every client that can write to the catalog then decides which
            addresses the servers connect to. See
            docs/reference/registry.md#checks-run-by-servers.
        checks_max: Limit for the checks that this server runs.
        in_flight_max: Limit for concurrent probes.
        probes_per_s_max: Limit for probes started in a second.
    """

    enabled: bool = False
    checks_max: Count = 10_000
    in_flight_max: Count = 128
    probes_per_s_max: Count = 500


class ConsulSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Consul's servers, to which servers forward requests for keys and locks during a migration.

    Attributes:
        addresses: Consul's servers, as `10.0.0.5:8500` or `https://10.0.0.5:8501`. See
            docs/guides/migrate-from-consul.md#5-keys-and-locks.
        ca_file: PEM file with the CAs of their certificates. If empty, the CAs of the system are
            used.
        client_cert: PEM file with a client certificate, if Consul's servers ask for one.
        client_key: PEM file with the private key of `client_cert`.
        tls_server_name: Name in their certificates, such as `server.dc1.consul`. If empty, the host
            in the address is used.
        watches_max: Limit for the blocking queries that wait at each of Consul's servers. More are
            refused (429). Consul accepts 200 connections from one address
            (`limits.http_max_conns_per_client`), and writes need some, too.
    """

    addresses: tuple[str, ...] = ()
    ca_file: str = ""
    client_cert: str = ""
    client_key: str = ""
    tls_server_name: str = ""
    watches_max: Count = 100


class ProcessSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings that all processes share.

    `make docs` builds docs/reference/settings.md from the docstrings of all settings classes. The
    text of a field with a `Flag` continues the help of that flag.

    Of several addresses in `client`, `load` keeps the first one there. It puts all of them into
    `http_listen`, `https_listen` and `dns_listen`, unless these are given.

    Attributes:
        node: It must be unique in the cluster. The default ends before the first dot, unless the
            first start of the agent had `replace_consul`.
        node_id: Id of this host in the registry, a UUID. If empty, a random id is made and kept in
            `data_dir`.
        data_dir: Servers and agents do not start without it.
        bind: A server also listens on it for the other servers; `0.0.0.0` means all interfaces. See
            docs/reference/configuration.md#addresses.
        found_address: Internal: address that `load` found for a process without `bind` and
            `advertise`.
        advertise_wan: It is the tagged address `wan` of the node.
        client: Spaces also separate them, and a file may have a list. HTTPS listens on them, too.
            Any address but loopback needs access control, or `acl.open`.
        http_listen: `unix:///PATH` is a Unix socket.
        https_port: HTTPS needs `tls.cert_file` and `tls.key_file`.
        dns_port: The port serves UDP and TCP.
        metrics_port: It is open on loopback and on the address of this host, and answers only the
            hosts of the cluster. See docs/operations/monitoring.md.
        metrics_allow: Further addresses and networks that `metrics_port` answers, as `10.1.0.0/16`.
        datacenter: Servers and agents of another datacenter are refused. Letter case is ignored.
        join: A server takes `HOST[:RAFT_PORT]`. An agent takes `HOST[:HTTP_PORT]`, with
            `tls.outgoing` the HTTPS port. An IPv6 address is written as `fd00::11`, `[fd00::11]` or
            `[fd00::11]:8500`.
        config_dir: SIGHUP reloads it. These files may also hold settings, which every other source
            overrides.
        ignored_settings: Settings in Consul's files that may stay without effect, although they
            protect something there. See docs/reference/configuration.md#consuls-agent-files.
        enable_local_script_checks: `DOCKER_HOST` names the engine of the containers.
        enable_script_checks: Whoever may register a check can then run programs as this process.
        node_meta: In a file it is the table `[node_meta]`, in a variable `zone=a,rack=7`. The mesh
            can prefer instances with the caller's `zone`: see
            docs/guides/mesh-calls.md#near-instances-first.
        renew_s: Interval at which the lease of this host is renewed.
        lease_ttl_s: Time after which a lease expires that was not renewed. It must be longer than
            `renew_s`, and the same in the whole cluster.
        restart_lease_s: Time for which the lease lasts during a planned restart.
        leave_on_terminate: `true`: SIGTERM deregisters the host. `false`: SIGTERM is a planned
            restart, which keeps the host's services, sessions and locks. If it is not set, an agent
            deregisters, and a server stays registered until its lease expires.
        recursors: Each is `HOST[:PORT]`. Without any, queries for such names get REFUSED.
        log_format: Each event is one line on stderr.
    """

    node: Annotated[
        Label, Flag(help="Name of this host in the registry.", default="the host name")
    ] = ""
    node_id: NodeId = ""
    data_dir: str = ""
    bind: Annotated[str, Flag(help="Address of this host in the registry.", metavar="ADDR")] = (
        "127.0.0.1"
    )
    found_address: str = ""
    advertise: Annotated[
        str,
        Flag(help="Address that other hosts connect to.", metavar="ADDR", default="--bind"),
    ] = ""
    advertise_wan: Annotated[
        str, Flag(help="Address for other datacenters.", metavar="ADDR", default="--advertise")
    ] = ""
    client: Annotated[
        str,
        Flag(help="Addresses that HTTP and DNS listen on, separated by commas.", metavar="ADDR"),
    ] = "127.0.0.1"
    http_listen: Annotated[
        tuple[str, ...],
        Flag(help=_LISTEN.format("HTTP"), metavar="ADDR|unix://PATH", default="--client"),
    ] = ()
    https_listen: Annotated[
        tuple[str, ...], Flag(help=_LISTEN.format("HTTPS"), metavar="ADDR", default="--client")
    ] = ()
    dns_listen: Annotated[
        tuple[str, ...], Flag(help=_LISTEN.format("DNS"), metavar="ADDR", default="--client")
    ] = ()
    http_port: Annotated[OptionalPort, Flag(help="Port of the HTTP API; -1: no plain HTTP.")] = (
        HTTP_PORT_DEFAULT
    )
    https_port: Annotated[
        OptionalPort, Flag(help="Port of the HTTP API with TLS, usually 8501; -1: no HTTPS.")
    ] = -1
    dns_port: Annotated[OptionalPort, Flag(help="Port of DNS; -1: no DNS.")] = DNS_PORT_DEFAULT
    metrics_port: Annotated[
        OptionalPort, Flag(help="Port for Prometheus, usually 8510; -1: none.")
    ] = -1
    metrics_allow: tuple[str, ...] = ()
    datacenter: Annotated[Label, Flag(help="Name of the datacenter.")] = "dc1"
    join: tuple[str, ...] = ()
    config_dir: Annotated[
        str,
        Flag(help="Directory of service and check definitions (*.json, *.hcl).", metavar="DIR"),
    ] = ""
    ignored_settings: tuple[str, ...] = ()
    enable_local_script_checks: Annotated[
        bool, Flag(help="Let checks in --config-dir run programs on this host and in containers.")
    ] = False
    enable_script_checks: Annotated[
        bool, Flag(help="Also let checks from the HTTP API run programs.")
    ] = False
    node_meta: Annotated[
        NodeMeta,
        Flag(help="Metadata of this host, such as its zone. Repeatable.", metavar="NAME=VALUE"),
    ] = {}
    renew_s: Seconds = 1.0
    lease_ttl_s: Seconds = 3.0
    restart_lease_s: Seconds = 30.0
    leave_on_terminate: bool | None = None
    recursors: Annotated[
        tuple[str, ...],
        Flag(
            help="DNS server for names outside the registry's domain. Repeatable.",
            metavar="HOST[:PORT]",
            name="--recursor",
        ),
    ] = ()
    log_format: LogFormat = "text"
    log_level: LogLevel = "info"
    dns: DnsSettings = DnsSettings()
    http: HttpLimits = HttpLimits()
    tls: TlsSettings = TlsSettings()
    acl: AccessSettings = AccessSettings()
    chaos: ChaosHostSettings = ChaosHostSettings()

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "node", self.node or short_host_name())
        msgspec.structs.force_setattr(self, "node_id", self.node_id.lower())
        dns = msgspec.structs.replace(
            self.dns,
            domain=self.dns.domain.lower().strip("."),
            alt_domain=self.dns.alt_domain.lower().strip("."),
            datacenter=self.datacenter,
            recursors=self.recursors or self.dns.recursors,
        )
        msgspec.structs.force_setattr(self, "dns", dns)

    @property
    def address(self) -> str:
        """The address of this host for other hosts, without a port."""
        return self.advertise or self.found_address or self.bind

    @property
    def runs_programs(self) -> bool:
        """Whether checks in definition files may run programs."""
        return self.enable_local_script_checks or self.enable_script_checks

    @property
    def server_name(self) -> str:
        """The name in the HTTPS certificates of all servers."""
        return f"server.{self.datacenter}.{self.dns.domain}"

    @property
    def join_names(self) -> tuple[str, ...]:
        """The host names in `join`, without its IP addresses."""
        hosts = (
            each.rpartition("//")[2].partition(":")[0] for each in self.join if "[" not in each
        )
        return tuple(host for host in hosts if not is_address(host))

    @property
    def http_hosts(self) -> tuple[str, ...]:
        """The addresses that plain HTTP listens on; none if it has no port."""
        return self._hosts(self.http_listen, self.http_port)

    @property
    def https_hosts(self) -> tuple[str, ...]:
        """The addresses that HTTPS listens on; none if it has no port."""
        return self._hosts(self.https_listen, self.https_port)

    @property
    def dns_hosts(self) -> tuple[str, ...]:
        """The addresses that DNS listens on; none if it has no port."""
        return self._hosts(self.dns_listen, self.dns_port)

    @property
    def metrics_hosts(self) -> tuple[str, ...]:
        """The addresses that the listener for metrics has; none if it has no port."""
        if self.metrics_port <= 0:
            return ()
        if is_loopback(self.address):
            return (self.address,)
        # An advertised address may be that of a router.
        return ("::",) if self.advertise else ("127.0.0.1", self.address)

    @property
    def local_http(self) -> str:
        """Address for connections of this host to the process's HTTP listener; see `public_http`.

        Without a port, the address is the URL of the Unix socket.
        """
        if self.http_hosts:
            return join_host_port(local_host(self.http_hosts), self.http_port)
        if self.https_hosts:
            return f"https://{join_host_port(local_host(self.https_hosts), self.https_port)}"
        return f"unix://{self.http.unix_socket}"

    @property
    def public_http(self) -> str:
        """Address for connections of other hosts to the HTTP API.

        Forms: "host:port"; `public_https` if other hosts can't reach plain HTTP.
        """
        return self._public(self.http_hosts, self.http_port) or self.public_https

    @property
    def public_https(self) -> str:
        """URL of the HTTPS listener for other hosts, with its port; "" if they can't reach it."""
        address = self._public(self.https_hosts, self.https_port)
        return address and f"https://{address}"

    def _hosts(self, listed: tuple[str, ...], port: int) -> tuple[str, ...]:
        return () if port < 0 else listed or (self.client,)

    def _public(self, hosts: tuple[str, ...], port: int) -> str:
        """Return "host:port" at which other hosts reach a listener; "" if there is none.

        A loopback address counts only if it is the host's own: the whole cluster runs there.
        """
        own = self.address
        # `advertise` leads to `bind`, if need be through a router that translates addresses.
        is_open = self.bind in hosts and not (is_loopback(self.bind) or is_wildcard(self.bind))
        if is_open or any(covers(host, own) for host in hosts):
            return join_host_port(own, port)
        single = [host for host in hosts if not is_wildcard(host)]
        usable = single if is_loopback(own) else [h for h in single if not is_local_only(h)]
        return join_host_port(usable[0], port) if usable else ""


def local_host(hosts: tuple[str, ...]) -> str:
    """Return the address for connections of this host to a listener on these addresses."""
    if any(map(is_wildcard, hosts)):
        return "127.0.0.1"
    return next(filter(is_loopback, hosts), hosts[0])


class AgentSettings(ProcessSettings, frozen=True, kw_only=True):
    """Settings of `raftreg agent`.

    Attributes:
        replace_consul: That agent runs on the same host. See
            docs/guides/migrate-from-consul.md#4-hosts.
        invitation_file: See docs/operations/joining.md#in-scripts-images-and-containers.
        forget_after_s: Time between the expiry of this host's lease and its removal from the
            registry, for containers and other hosts that do not come back. If it is not set,
            `reap_after_s` of the servers applies; but 60 s if `node` is not set either, and the
            host name is a container's id or the generated name of a pod.
        server: Internal: True for the agent inside a server process. The list of members shows it.
        raft_port: Internal: Raft port of that server, for the list of members; 0 for other agents.
    """

    data_dir: _DataDir = ""
    bind: Annotated[
        str, Flag(help="Address of this host in the registry.", metavar="ADDR", default=_FOUND)
    ] = "127.0.0.1"
    join: Annotated[tuple[str, ...], Flag(help=_JOIN, metavar="ADDR[:HTTPPORT]")] = ()
    replace_consul: Annotated[
        str,
        Flag(
            help="Data directory of Consul's agent, whose services and ports are taken over.",
            metavar="DIR",
        ),
    ] = ""
    invitation_file: Annotated[
        str,
        Flag(
            help="File with an invitation. The agent joins with it before it starts, as in a "
            "container.",
            metavar="FILE",
        ),
    ] = ""
    forget_after_s: Seconds | None = None
    server: bool = False
    raft_port: Port = 0


class ServerSettings(ProcessSettings, frozen=True, kw_only=True):
    """Settings of `raftreg server`.

    Attributes:
        raft_port: The server opens it on `bind`. Any address but loopback needs a key or
            certificates, or `acl.open`.
        bootstrap_expect: In an existing cluster of at least that size, a server without data
            replaces the only missing member.
        encrypt_key_file: During a key rotation the key in `FILE.next` is accepted, too. SIGHUP
            reloads both files. See docs/operations/security.md#rotating-the-cluster-key.
        ca_file: This PEM file, `cert_file` and `key_file` are the alternative to a shared key.
            SIGHUP reloads them.
        cert_file: It is for the Raft port; HTTPS uses `tls.cert_file`.
        authority_dir: Directory with `ca.pem`, `ca-key.pem`, `raft-ca.pem` and `raft-ca-key.pem`,
            the same on all servers. From these CAs the server issues and renews its own
            certificates: for HTTPS unless `tls.cert_file` is set, and for Raft unless
            `encrypt_key_file` or `cert_file` is set. After `raftreg tls ca rotate`, the CAs in
            `data_dir` take their place. See docs/reference/joined-hosts.md#certificates.
        restore: The server restores it before it opens a port. See docs/operations/recovery.md.
        feature_level_max: Highest feature level to which the cluster may rise, so that a downgrade
            stays possible. One server with this setting holds the whole cluster. It never lowers
            the level, and must be at least 4. A reload applies a change in the settings file. See
            docs/operations/upgrades.md#allowing-a-downgrade.
        election_timeout_s: Shortest and longest time without a leader before a server starts an
            election.
        reap_after_s: Time after which a host that stayed critical is removed from the registry.
        session_ttl_min_s: Shortest TTL that a session may have.
        session_ttl_multiplier: Number of TTLs that a session lasts without a renewal, the same on
            all servers. Programs written for Consul expect 2, and request half the time that they
            need. With 1, a lock is free as soon as its TTL is over.
        raft_snapshot_threshold: Number of log entries after which a server makes a snapshot and
            truncates its log. It also does so after 64 MiB of entries.
        raft_trailing_logs: Number of log entries kept before a snapshot, for servers that lag
            behind.
        quota_bytes: Size of the store above which writes that grow it are refused, the same on all
            servers. The default is lower with little memory. See docs/operations/storage.md#quota.
        datacenter_copy_bytes_max: Largest copy of the catalog of another datacenter, counted as the
            quota counts rows. Above it, this server keeps its last copy.
        config_entries_dir: A new cluster starts with them. Use the same files on all servers. See
            docs/guides/mesh-configuration.md#initial-entries.
        default_intention_policy: With `deny`, the leader writes the intention that denies all calls
            whenever there is none from `*` to `*`. Consul's files imply it by `default_policy`.
    """

    data_dir: _DataDir = ""
    bind: Annotated[
        str,
        Flag(
            help="Address of this host in the registry, and for its peers.",
            metavar="ADDR",
            default=_FOUND,
        ),
    ] = "127.0.0.1"
    join: Annotated[tuple[str, ...], Flag(help=_JOIN, metavar="ADDR[:RAFTPORT]")] = ()
    raft_port: Annotated[Port, Flag(help="Port for other servers.")] = RAFT_PORT_DEFAULT
    bootstrap_expect: Annotated[
        Annotated[int, msgspec.Meta(ge=1, le=15)] | None,
        Flag(help="Number of servers that bootstrap a new cluster.", metavar="N"),
    ] = None
    encrypt_key_file: Annotated[
        str, Flag(help="Key that all servers share, at least 16 bytes.", metavar="FILE")
    ] = ""
    ca_file: Annotated[
        str, Flag(help="CA certificate for mutual TLS between servers.", metavar="FILE")
    ] = ""
    cert_file: Annotated[str, Flag(help="Certificate of this server.", metavar="FILE")] = ""
    key_file: Annotated[str, Flag(help="Private key of this server.", metavar="FILE")] = ""
    authority_dir: str = ""
    restore: Annotated[
        str,
        Flag(help="Backup from which a server without data bootstraps a cluster.", metavar="FILE"),
    ] = ""
    feature_level_max: Annotated[int, msgspec.Meta(ge=0)] | None = None
    election_timeout_s: tuple[Seconds, Seconds] = (0.4, 0.8)
    reap_after_s: Seconds = 72 * 3600.0
    session_ttl_min_s: Seconds = 10.0
    session_ttl_multiplier: Annotated[float, msgspec.Meta(ge=1, le=10)] = 2.0
    raft_snapshot_threshold: Count = 50_000
    raft_trailing_logs: Count = 2_000
    quota_bytes: Count = QUOTA_BYTES_DEFAULT
    datacenter_copy_bytes_max: Count = 256 << 20
    config_entries_dir: _ConfigEntriesDir = ""
    default_intention_policy: Literal["allow", "deny"] = "allow"
    external_checks: ExternalCheckSettings = ExternalCheckSettings()
    consul: ConsulSettings = ConsulSettings()
    backup: BackupSettings = BackupSettings()
    history: HistorySettings = HistorySettings()

    def __post_init__(self) -> None:
        super().__post_init__()
        if not self.authority_dir:
            return
        if not self.tls.cert_file:
            own, ca = Path(self.data_dir, OWN_HTTPS), Path(self.authority_dir, HTTPS_CA)
            tls = msgspec.structs.replace(
                self.tls, cert_file=str(own), key_file=str(own), ca_file=self.tls.ca_file or str(ca)
            )
            msgspec.structs.force_setattr(self, "tls", tls)
        if not self.raft_is_protected:
            own, ca = Path(self.data_dir, OWN_RAFT), Path(self.data_dir, OWN_RAFT_CA)
            for name, path in (("cert_file", own), ("key_file", own), ("ca_file", ca)):
                msgspec.structs.force_setattr(self, name, str(path))

    @property
    def raft_is_protected(self) -> bool:
        """Whether peers need a key or a certificate."""
        return bool(self.encrypt_key_file or self.cert_file)

    def agent(self) -> AgentSettings:
        """Return the settings of the agent inside this server process."""
        return _as_agent(self, str(Path(self.data_dir) / "agent"), self.raft_port)


class DevSettings(ProcessSettings, frozen=True, kw_only=True):
    """Settings of `raftreg dev`: one server in memory, with its agent."""

    quota_bytes: Count = QUOTA_BYTES_DEFAULT
    config_entries_dir: _ConfigEntriesDir = ""
    default_intention_policy: Literal["allow", "deny"] = "allow"
    external_checks: ExternalCheckSettings = ExternalCheckSettings()
    consul: ConsulSettings = ConsulSettings()
    chaos: ChaosDevSettings = ChaosDevSettings()

    def server(self, data_dir: str) -> ServerSettings:
        """Return the same settings for a server. `data_dir` is for the agent's files."""
        own = {
            "data_dir": data_dir,
            "bootstrap_expect": 1,
            "acl": msgspec.structs.replace(self.acl, open=True),
            "quota_bytes": self.quota_bytes,
            "config_entries_dir": self.config_entries_dir,
            "default_intention_policy": self.default_intention_policy,
            "external_checks": self.external_checks,
            "consul": self.consul,
        }
        return ServerSettings(**{**_shared(self), **own})


def _shared(settings: ProcessSettings) -> dict[str, Any]:
    """Return the settings that all processes have, by name."""
    return {field: getattr(settings, field) for field in ProcessSettings.__struct_fields__}


def _as_agent(settings: ProcessSettings, data_dir: str, raft_port: int) -> AgentSettings:
    """Return the settings for the agent inside a server, which joins that server."""
    own = {
        "data_dir": data_dir,
        "join": (settings.local_http,),
        "server": True,
        "raft_port": raft_port,
    }
    return AgentSettings(**{**_shared(settings), **own})
