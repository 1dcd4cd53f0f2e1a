"""Facts about a host and its cluster, which the checks of `raftreg doctor` judge."""

import enum
from collections.abc import Mapping

import msgspec

from raftreg.config import AgentSettings, ServerSettings, is_loopback
from raftreg.config.addresses import join_host_port
from raftreg.problems import Problem
from raftreg.problems.json import ProblemListJson
from raftreg.schema.datacenters import DatacenterJson
from raftreg.server.cluster.members import Member


class Unknown(msgspec.Struct, frozen=True):
    """Stands for a fact that could not be collected. `reason` says why."""

    reason: str


class Listener(msgspec.Struct, frozen=True):
    """A listener of the HTTP API. `host` is an IP address."""

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.scheme}://{join_host_port(self.host, self.port)}"

    @property
    def is_open(self) -> bool:
        """Return whether other hosts can connect."""
        return not is_loopback(self.host)


class Process(msgspec.Struct, frozen=True, kw_only=True):
    """A running server or agent.

    Attributes:
        node: Its name in the registry.
        version: Version of raftreg.
        http: Listeners of the HTTP API.
        data_dir: Its data directory; "" if unknown.
        feature_level: Feature level of the cluster; None on agents.
        zone: Zone of the host in its metadata; "" for none.
        files_max: Number of files that the process may have open; None if unknown.
        files_open: Number of files that it has open; None if unknown.
        started_s: Start of the process, in seconds since the Unix epoch; None if unknown.
        backups: Snapshots that were fetched from this process since its start.
    """

    node: str
    is_server: bool
    version: str = ""
    http: tuple[Listener, ...] = ()
    data_dir: str = ""
    feature_level: int | None = None
    zone: str = ""
    files_max: int | None = None
    files_open: int | None = None
    started_s: float | None = None
    backups: int = 0


class Clock(msgspec.Struct, frozen=True):
    """Clock of a host. `ahead_s` compares it with the clock of the host that runs the doctor."""

    host: str
    ahead_s: float


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """State of access control.

    Attributes:
        mode: "off", "audit" or "enforce".
        allows_by_default: A token may do everything that its rules do not mention.
        denials: Requests that were denied, or would be in enforce mode; None if unknown.
        anonymous_writes: Kinds of objects that can be changed without a token.
    """

    mode: str
    allows_by_default: bool = False
    denials: int | None = None
    anonymous_writes: tuple[str, ...] | Unknown = ()


class File(msgspec.Struct, frozen=True, kw_only=True):
    """A file that other users must not change.

    Attributes:
        content: Description of the content, such as "the key of the cluster".
        is_secret: Other users must not read it either.
        mode: Permissions, as in stat(2).
        is_reachable: All directories above it let any user pass.
    """

    path: str
    content: str
    mode: int
    is_secret: bool = True
    is_reachable: bool = True


class Disk(msgspec.Struct, frozen=True, kw_only=True):
    """Disk of the data directory.

    Attributes:
        kind: Type of the file system, such as "ext4"; "" if unknown.
        free: Free share, 0 to 1.
    """

    path: str
    kind: str
    free: float


class Certificate(msgspec.Struct, frozen=True, kw_only=True):
    """A certificate of this host.

    Attributes:
        use: The listener that presents it: "HTTPS" or "Raft".
        ends_s: End of its validity, in seconds since the Unix epoch.
        names: DNS names and IP addresses in it.
        needs: Names of which one must be in the certificate.
    """

    path: str
    use: str
    ends_s: float
    names: frozenset[str]
    needs: frozenset[str]


class Answer(enum.Enum):
    """Answer of a DNS server to the question for an address."""

    FOUND = "found"
    MISSING = "missing"  #: there is no such name, or it has no address
    SILENT = "silent"  #: no answer, or a failure


class NameLookup(msgspec.Struct, frozen=True, kw_only=True):
    """Result of looking up `name`, which every cluster has.

    Attributes:
        by_port: Answer of the DNS port of this host.
        by_resolver: Answer of the resolver that the programs of this host use.
    """

    name: str
    port: int
    by_port: Answer
    by_resolver: Answer


class SettingsFile(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of this host.

    Attributes:
        path: Path of the file; "" if they come from the environment only.
        settings: The settings; None if the process could not start with them.
        error: The reason in that case.
        refusals: Protections that valid settings lack for a start, with the remedy as last line.
        warnings: Settings without effect.
        definitions_error: Why the process could not start with its definition files; or "".
    """

    path: str
    settings: ServerSettings | AgentSettings | None
    error: str = ""
    refusals: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    definitions_error: str = ""


class RemoteService(msgspec.Struct, frozen=True):
    """A service in another datacenter, with its sidecars that accepted no connection."""

    datacenter: str
    name: str
    unreachable: tuple[str, ...]


NO_LIST = Unknown("no leader lists the problems of the cluster")


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """All facts. Each one may be `Unknown`.

    Attributes:
        now_s: Seconds since the Unix epoch.
        problems: Those that the process reports about its host.
        listing: The problems of the cluster.
        servers: The members of the cluster.
        others: The other servers that are alive.
        clocks: Clocks of the servers and of the host in question.
        named_files: The settings file, and files with secrets that it names.
        data_files: Files in the data directory.
        misplaced: Instances that don't listen at their published address.
        stopping_units: Shipped files for the running units that send SIGTERM at a restart.
        passed_as_tcp: Findings of the servers about gRPC behind `raftreg proxy`.
        datacenters: The other datacenters.
        remote_services: Sample of the services there that calls from here may go to.
    """

    now_s: float
    process: Process | Unknown
    problems: tuple[Problem, ...] | Unknown
    listing: ProblemListJson | Unknown = NO_LIST
    settings: SettingsFile | Unknown
    access: Access | Unknown
    misplaced: tuple[str, ...] = ()
    stopping_units: tuple[str, ...] = ()
    passed_as_tcp: tuple[Mapping[str, str], ...] = ()
    datacenters: tuple[DatacenterJson, ...] | Unknown = ()
    remote_services: tuple[RemoteService | Unknown, ...] = ()
    servers: tuple[Member, ...] | Unknown
    others: tuple[Process | Unknown, ...]
    clocks: tuple[Clock, ...] | Unknown
    disk: Disk | Unknown
    named_files: tuple[File, ...] | Unknown
    data_files: tuple[File, ...] | Unknown
    certificates: tuple[Certificate, ...] | Unknown
    names: NameLookup | Unknown


class Skip(Exception):
    """Raised by a check that can't be made.

    Args:
        reason: The missing fact; "" if the check does not apply to this host.
    """

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason)
        self.reason = reason


def known[T](fact: T | Unknown) -> T:
    """Return a fact.

    Raises:
        Skip: It is unknown.
    """
    if isinstance(fact, Unknown):
        raise Skip(fact.reason)
    return fact
