"""Settings of a replica."""

from pathlib import Path

import msgspec

from raftreg.errors import ConfigurationError
from raftreg.raft.network.peers import TransportLimits
from raftreg.raft.network.security import Security
from raftreg.raft.node import Timing
from raftreg.raft.snapshots.compaction import CompactionLimits

RAFT_PORT = 8300


class ReplicaSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of a replica.

    Attributes:
        name: Name of the server (its node name).
        data_dir: Data directory, used by this replica only.
        bind_host, bind_port: Listen address for the other servers.
        advertise_host: Host that the other servers connect to; "" for `bind_host`.
        http_address: "host:port" of this server's HTTP API, as seen from other hosts.
        datacenter: Servers of another datacenter are refused.
        bootstrap_expect: Number of servers that form a new cluster; None to join one. Without
            `seeds` the default is a cluster of one server.
        seeds: "host[:port]" of servers to contact first. This server's own address is ignored.
        encrypt_key_file: File with the shared key.
        ca_file, cert_file, key_file: PEM files for mutual TLS.
        level_max: This server keeps the cluster from rising above this feature level.
    """

    name: str
    data_dir: str
    bind_host: str
    bind_port: int = RAFT_PORT
    advertise_host: str = ""
    http_address: str = ""
    datacenter: str = "dc1"
    bootstrap_expect: int | None = None
    seeds: tuple[str, ...] = ()
    encrypt_key_file: str = ""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    level_max: int | None = None
    timing: Timing = Timing()
    limits: CompactionLimits = CompactionLimits()
    transport: TransportLimits = TransportLimits()

    @property
    def expect(self) -> int:
        """Number of servers that form a new cluster; 0 to only join one."""
        if self.bootstrap_expect is not None:
            return self.bootstrap_expect
        return 0 if self.seeds else 1

    def security(self) -> Security:
        """Create the authentication settings.

        Raises:
            ConfigurationError: Files are missing or unreadable, or the settings contradict each
                other.
        """
        tls = (self.cert_file, self.key_file, self.ca_file)
        if any(tls) and self.encrypt_key_file:
            raise ConfigurationError("set either encrypt_key_file or certificates, not both")
        if any(tls):
            if not all(tls):
                raise ConfigurationError("mutual TLS needs ca_file, cert_file and key_file")
            return Security.mutual_tls(*tls, datacenter=self.datacenter)
        if self.encrypt_key_file:
            return Security.shared_key_file(Path(self.encrypt_key_file))
        return Security.plain()
