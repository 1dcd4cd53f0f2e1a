"""Layout of the demo: hosts, ports, commands and definitions. Pure, except for the port check."""

import errno
import itertools
import socket
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from raftreg.config import join_host_port
from raftreg.core.config.entries.gateway_effects import EDGE_MARK
from raftreg.errors import ConfigurationError
from raftreg.mesh.edge import EDGE, EDGE_PORT
from raftreg_cli.demo import sample_service

HTTP_PORT_DEFAULT = 8500
#: Values for the third byte of 127.0.x.y, in the order in which they are tried.
BLOCKS = tuple(range(10, 251, 10))
#: In this block all hosts share 127.0.0.1, the only loopback address of macOS.
SHARED_BLOCK = 0
_PORTS_PER_HOST = 10
SERVERS = 3
AGENTS = 3
_FIRST_AGENT_BYTE = 11
_EAST_BYTE = 21
#: Public names of the first and of the second datacenter.
WEST, EAST = "west", "east"
#: Host name under which the edge serves `WEB`.
SITE = "shop.example.com"
#: An edge's admin port is always on 127.0.0.1, so the number of the block is added.
_EDGE_ADMIN_PORT = 24_480


class Sample(msgspec.Struct, frozen=True):
    """A sample service with its sidecar; each has its ports on the address of its host.

    Attributes:
        name: Name of the service.
        port: Port of the service.
        version: Version, in its metadata and, unless it is "v1", in its id.
        calls: Service that it calls for each request; "" for none.
    """

    name: str
    port: int
    version: str = "v1"
    calls: str = ""

    @property
    def upstream_port(self) -> int:
        """Port of the sidecar for calls of the service."""
        return self.port + 1_000

    @property
    def admin_port(self) -> int:
        """Admin port of the sidecar."""
        return self.port + 11_000

    @property
    def public_port(self) -> int:
        """Port of the sidecar for calls to the service."""
        return self.port + 12_000


WEB = Sample("web", 8080, calls="api")
API = Sample("api", 8081, calls="stock")
API_V2 = Sample("api", 8082, version="v2", calls="stock")
STOCK = Sample("stock", 8083)
SAMPLES = (WEB, API, STOCK)
#: Sample services on the hosts of agent-1, agent-2 and agent-3.
PLACED = ((WEB, API), (STOCK, API_V2, WEB), (API, STOCK))


class Host(msgspec.Struct, frozen=True):
    """A loopback address that stands for a host with a server or an agent.

    Attributes:
        name: Node name.
        address: Loopback address.
        http_port, dns_port, raft_port: Ports; `raft_port` is 0 for an agent.
        samples: Sample services on this host.
        sidecars: The sample services have sidecars.
        port_offset: Added to the ports of the samples, if hosts share an address.
        edge_port, edge_admin_port: Ports of its edge; 0 without an edge.
    """

    name: str
    address: str
    http_port: int
    dns_port: int
    raft_port: int = 0
    samples: tuple[Sample, ...] = ()
    sidecars: bool = True
    port_offset: int = 0
    edge_port: int = 0
    edge_admin_port: int = 0

    @property
    def edge(self) -> str:
        """Address of the edge's listener, as host:port."""
        return join_host_port(self.address, self.edge_port)

    @property
    def http(self) -> str:
        """Address of the HTTP API, as host:port."""
        return join_host_port(self.address, self.http_port)

    @property
    def raft(self) -> str:
        """Raft address of a server, as host:port."""
        return join_host_port(self.address, self.raft_port)

    def placed(self, sample: Sample) -> Sample:
        """Return a sample service with the ports that it has on this host."""
        return msgspec.structs.replace(sample, port=sample.port + self.port_offset)

    def address_of(self, sample: Sample) -> str:
        """Return the address of a sample service on this host, as host:port."""
        return join_host_port(self.address, self.placed(sample).port)


class Plan(msgspec.Struct, frozen=True):
    """All hosts, and the directory for all files. `east`: the server of a second datacenter."""

    servers: tuple[Host, ...]
    agents: tuple[Host, ...]
    directory: Path
    east: tuple[Host, ...] = ()

    @property
    def hosts(self) -> tuple[Host, ...]:
        """Servers and agents of the first datacenter."""
        return (*self.servers, *self.agents)


def plan(
    directory: Path, block: int, base_port: int, *, mesh: bool = True, datacenters: bool = False
) -> Plan:
    """Return the layout on 127.0.`block`.y, with DNS 100 ports above HTTP and Raft 200 below.

    In `SHARED_BLOCK` the hosts differ by their ports instead. With the mesh, the last agent's host
    has an edge, 20 ports below `base_port`.
    """
    is_shared = block == SHARED_BLOCK
    offsets = itertools.count(0, _PORTS_PER_HOST if is_shared else 0)

    def host(name: str, byte: int, samples: tuple[Sample, ...], *, server: bool) -> Host:
        address, offset = f"127.0.{block}.{1 if is_shared else byte}", next(offsets)
        port = base_port + offset
        raft_port = port - 200 if server else 0
        return Host(name, address, port, port + 100, raft_port, samples, mesh, offset)

    servers = tuple(host(f"server-{i + 1}", i + 1, (), server=True) for i in range(SERVERS))
    agents = tuple(
        host(f"agent-{i + 1}", _FIRST_AGENT_BYTE + i, PLACED[i], server=False)
        for i in range(AGENTS)
    )
    if mesh:
        port, admin_port = base_port + EDGE_PORT - HTTP_PORT_DEFAULT, _EDGE_ADMIN_PORT + block
        last = msgspec.structs.replace(agents[-1], edge_port=port, edge_admin_port=admin_port)
        agents = (*agents[:-1], last)
    east = host(f"{EAST}-1", _EAST_BYTE, (STOCK,), server=True)
    return Plan(servers, agents, directory, (east,) if datacenters else ())


def free_plan(
    directory: Path,
    base_port: int,
    blocks: Iterable[int] = BLOCKS,
    *,
    mesh: bool = True,
    datacenters: bool = False,
) -> Plan:
    """Return the first layout of which all addresses and ports are free.

    If loopback lacks the addresses of a block, `SHARED_BLOCK` takes its place.

    Raises:
        ConfigurationError: There is none; the text names a port that is in use.
    """
    problem = ""
    for block in blocks:
        candidate = plan(directory, block, base_port, mesh=mesh, datacenters=datacenters)
        if any(_is_missing(host.address) for host in (*candidate.hosts, *candidate.east)):
            candidate = plan(directory, SHARED_BLOCK, base_port, mesh=mesh, datacenters=datacenters)
        found = busy(candidate)
        if found is None:
            return candidate
        problem = problem or found
    raise ConfigurationError(
        f"no free addresses for the demo: {problem}. Something may listen on all addresses of "
        "this host; stop it, or choose other ports with --base-port"
    )


def _is_missing(address: str) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind((address, 0))
        except OSError as error:
            return error.errno == errno.EADDRNOTAVAIL
    return False


def busy(candidate: Plan) -> str | None:
    """Return a description of a port that is in use; None when all are free."""
    for host in (*candidate.hosts, *candidate.east):
        tcp = ports(host)
        wanted = [(socket.SOCK_STREAM, port) for port in tcp]
        for kind, port in [*wanted, (socket.SOCK_DGRAM, host.dns_port)]:
            if (reason := _taken(host.address, port, kind)) is not None:
                return reason
        if host.edge_port and (
            reason := _taken("127.0.0.1", host.edge_admin_port, socket.SOCK_STREAM)
        ):
            return reason
    return None


def ports(host: Host) -> list[int]:
    """Return all TCP ports that the demo uses at the address of a host."""
    samples = [host.placed(sample) for sample in host.samples]
    found = [host.http_port, host.dns_port, *(sample.port for sample in samples)]
    found += filter(None, (host.raft_port, host.edge_port))
    for sample in samples if host.sidecars else ():
        found += [sample.upstream_port, sample.admin_port, sample.public_port]
    return found


def _taken(address: str, port: int, kind: socket.SocketKind) -> str | None:
    """Describe why a port can't be used; None if it is free."""
    with socket.socket(socket.AF_INET, kind) as probe:
        if kind == socket.SOCK_STREAM:
            # As the listeners do: closed connections of an earlier run do not matter.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((address, port))
        except OSError as error:
            protocol = "tcp" if kind == socket.SOCK_STREAM else "udp"
            where = f"{address}:{port}/{protocol}"
            if error.errno == errno.EADDRINUSE:
                return f"{where} is in use"
            return f"{where} can't be used ({error.strerror})"
    return None


def server_command(layout: Plan, host: Host) -> list[str]:
    """Return the command line of a server."""
    peers = layout.east if host in layout.east else layout.servers
    joins = [part for server in peers for part in ("--join", server.raft)]
    return [
        *_raftreg("server", layout, host),
        *("--raft-port", str(host.raft_port)),
        *("--bootstrap-expect", str(len(peers))),
        *("--encrypt-key-file", str(key_file(layout))),
        *(("--config-dir", str(definitions_dir(layout, host))) if host.samples else ()),
        *joins,
    ]


def agent_command(layout: Plan, host: Host) -> list[str]:
    """Return the command line of an agent."""
    joins = [part for server in layout.servers for part in ("--join", server.http)]
    definitions = ("--config-dir", str(definitions_dir(layout, host)))
    return [*_raftreg("agent", layout, host), *definitions, *joins]


def _raftreg(kind: str, layout: Plan, host: Host) -> list[str]:
    """Return the part of the command line that servers and agents share."""
    return [
        *(sys.executable, "-m", "raftreg_cli.main", kind),
        *("--node", host.name, "--data-dir", str(layout.directory / host.name / "data")),
        *("--bind", host.address, "--client", host.address),
        *("--http-port", str(host.http_port), "--dns-port", str(host.dns_port)),
    ]


def restarts(host: Host, sample: Sample) -> bool:
    """Return whether `raftreg run` registers a sample service and restarts it after a failure.

    Chaos experiments can kill these instances. The others are in the agents' definition files.
    """
    return host.sidecars and sample == WEB


def sample_command(host: Host, sample: Sample) -> list[str]:
    """Return the command line of a sample service, with `raftreg run` if that restarts it."""
    program = _program(host, sample)
    if not restarts(host, sample):
        return program
    service = service_definition(host, sample)["service"]
    check = service["check"]
    return [
        *(sys.executable, "-m", "raftreg_cli.main", "run", "--restart", "--http-addr", host.http),
        *("--name", service["name"], "--id", service["id"], "--port", str(service["port"])),
        *(part for tag in service["tags"] for part in ("--tag", tag)),
        *(part for key, value in service["meta"].items() for part in ("--meta", f"{key}={value}")),
        *("--check-http", check["http"], "--interval", check["interval"]),
        *("--check-timeout", check["timeout"], "--no-check", "--", *program),
    ]


def _program(host: Host, sample: Sample) -> list[str]:
    """Return the command line of a sample service without `raftreg run`."""
    sample = host.placed(sample)
    command = [
        # The file, not the module: experiments never kill programs that run as a part of raftreg.
        *(sys.executable, "-I", sample_service.__file__),
        *("--name", sample.name, "--version", sample.version),
        *("--bind", host.address, "--port", str(sample.port)),
    ]
    if host.sidecars and sample.calls:
        command += ["--calls", f"http://{join_host_port(host.address, sample.upstream_port)}/"]
    return command


def sidecar_command(host: Host, sample: Sample) -> list[str]:
    """Return the command line of a sample service's sidecar."""
    sample = host.placed(sample)
    command = [
        *(sys.executable, "-m", "raftreg_cli.main", "proxy"),
        *("--service", sample.name, "--service-id", instance_id(host, sample)),
        *("--http-addr", host.http, "--local-address", host.address),
        *("--bind", host.address, "--port", str(sample.public_port)),
        *("--client", host.address, "--admin-port", str(sample.admin_port), "--proxy-port", "-1"),
    ]
    if sample.calls:
        command += ["--upstream", f"{sample.calls}:{sample.upstream_port}"]
    return command


def edge_command(host: Host) -> list[str]:
    """Return the command line of a host's edge. It has no front proxy that needs notice."""
    return [
        *(sys.executable, "-m", "raftreg_cli.main", "edge", "run", "--http-addr", host.http),
        *("--bind", host.address, "--admin-port", str(host.edge_admin_port), "--notice-s", "1ms"),
    ]


def edge_entry(host: Host) -> dict[str, Any]:
    """Return the entry of a host's edge, as `raftreg edge add` writes it."""
    site = {"Name": WEB.name, "Hosts": [SITE]}
    return {
        "Kind": "ingress-gateway",
        "Name": EDGE,
        "Meta": {EDGE_MARK: "true"},
        "Listeners": [{"Port": host.edge_port, "Protocol": "http", "Services": [site]}],
    }


def instance_id(host: Host, sample: Sample) -> str:
    """Return the id of a sample service's instance on a host."""
    version = "" if sample.version == "v1" else f"-{sample.version}"
    return f"{sample.name}{version}-{host.name.removeprefix('agent-')}"


def key_file(layout: Plan) -> Path:
    """Return the path of the key that the servers share."""
    return layout.directory / "encrypt.key"


def definitions_dir(layout: Plan, host: Host) -> Path:
    """Return the directory of an agent's service definitions."""
    return layout.directory / host.name / "definitions"


def service_definition(host: Host, sample: Sample) -> dict[str, Any]:
    """Return the content of a definition file for a sample service."""
    health = f"http://{host.address_of(sample)}/health"
    return {
        "service": {
            "id": instance_id(host, sample),
            "name": sample.name,
            "tags": [sample.version, "demo"],
            "port": host.placed(sample).port,
            "meta": {"version": sample.version, "started-by": "raftreg demo"},
            "check": {"http": health, "interval": "1s", "timeout": "1s"},
        }
    }


#: Agreement of the owner of `web` to experiments. The objective is wide, for busy machines.
AGREEMENT: dict[str, Any] = {
    "Kind": "service-defaults",
    "Name": WEB.name,
    "Raftreg": {"Chaos": {"Enabled": True, "HealthyMin": 1}, "Objective": {"P99": "5s"}},
}
#: Configuration entries for calls between the sample services.
ENTRIES: tuple[dict[str, Any], ...] = (
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    {
        "Kind": "service-resolver",
        "Name": API.name,
        "DefaultSubset": "v1",
        "Subsets": {
            version: {"Filter": f'Service.Meta.version == "{version}"'} for version in ("v1", "v2")
        },
    },
    {
        "Kind": "service-defaults",
        "Name": STOCK.name,
        "Raftreg": {
            "InstanceBreaker": {
                "SlowCall": "200ms",
                "SlowRateMax": 0.5,
                "VolumeMin": 5,
                "Open": "10s",  # long: another instance takes the calls
            },
            "Bulkhead": {"ConcurrentMax": 20, "QueueMax": 20},
        },
    },
)


def sample_counts(layout: Plan) -> dict[str, int]:
    """Return the expected number of instances of each sample service."""
    counts: dict[str, int] = {}
    for host in layout.agents:
        for sample in host.samples:
            counts[sample.name] = counts.get(sample.name, 0) + 1
    return counts
