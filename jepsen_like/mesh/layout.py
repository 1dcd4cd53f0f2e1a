"""Names, ports and command lines of the programs in a run with a mesh. No I/O.

The host of every agent has an instance of `api` with its sidecar. `shop`, on the first host, calls
through a sidecar of its own. `guest`, on the last host, is a program with `MeshClient`; intentions
may deny it. `edition` has no instances: it is `api`, split by version.

Programs are named "what@host", such as "api@a1", so that a history names the host of each.
"""

import sys
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

API: Final = "api"
EDITION: Final = "edition"
SHOP: Final = "shop"
GUEST: Final = "guest"
SIDECAR: Final = "api-proxy"
#: Versions of `api`; the hosts alternate between them.
VERSIONS: Final = ("v1", "v2")

AGENT_PORT: Final = 8500
API_PORT: Final = 9000
GUEST_PORT: Final = 9300
SIDECAR_PORT: Final = 20_000
#: Ports of the sidecar of `shop`, by upstream service.
UPSTREAM_PORTS: Final = {API: 9100, EDITION: 9200}
_ADMIN_PORTS: Final = {SIDECAR: 19_000, SHOP: 19_001}
_DRAIN_S: Final = 1


class Program(msgspec.Struct, frozen=True):
    """A program on the host of an agent.

    Attributes:
        what: `API`, `SIDECAR`, `SHOP` or `GUEST`.
        host: Name of the agent.
        version: Version of an instance; "" for other programs.
    """

    what: str
    host: str
    version: str = ""

    @property
    def name(self) -> str:
        """Name in the history."""
        return at(self.what, self.host)

    @property
    def port(self) -> int:
        """Port for requests to the program itself: calls, or a sidecar's administration."""
        return {API: API_PORT, GUEST: GUEST_PORT, **_ADMIN_PORTS}[self.what]


def at(what: str, host: str) -> str:
    """Return the name of a program."""
    return f"{what}@{host}"


def host_of(program: str) -> str:
    """Return the host in a program's name; an agent's name is returned unchanged."""
    return program.rpartition("@")[2]


def version_of(number: int) -> str:
    """Return the version of `api` on a host, by the host's number from 0."""
    return VERSIONS[number % len(VERSIONS)]


def programs(agents: Sequence[str]) -> list[Program]:
    """Return all programs of a mesh, in their start order."""
    return [*called_programs(agents), *calling_programs(agents)]


def called_programs(agents: Sequence[str]) -> list[Program]:
    """Return the instances of `api` on some hosts, and then their sidecars."""
    instances = [Program(API, agent, version_of(i)) for i, agent in enumerate(agents)]
    return [*instances, *(Program(SIDECAR, agent) for agent in agents)]


def calling_programs(agents: Sequence[str]) -> list[Program]:
    """Return the programs of the two callers."""
    return [Program(SHOP, agents[0]), Program(GUEST, agents[-1])]


def callers(agents: Sequence[str]) -> tuple[str, str]:
    """Return the names of the two callers: `shop`, always allowed, and `guest`, which may be
    denied.
    """
    return at(SHOP, agents[0]), at(GUEST, agents[-1])


def upstream_name(caller: str, service: str) -> str:
    """Return the name by which a `Client` reaches a service through a caller."""
    return f"{caller}/{service}"


def client_endpoints(
    addresses: Mapping[str, str], agents: Sequence[str], remote: Sequence[str] = ()
) -> dict[str, tuple[str, int]]:
    """Return address and port of everything that the harness calls: instances, and services through
    callers.

    Args:
        addresses: IP addresses by the name of the agent.
        agents: Names of the agents.
        remote: Names of the agents of another datacenter, if that one has the instances.
    """
    shop, guest = callers(agents)
    found = {at(API, agent): (addresses[agent], API_PORT) for agent in remote or agents}
    for service, port in UPSTREAM_PORTS.items():
        found[upstream_name(shop, service)] = addresses[agents[0]], port
        found[upstream_name(guest, service)] = addresses[agents[-1]], GUEST_PORT
    return found


def command(program: Program, address: str, data: str, raftreg: Sequence[str]) -> list[str]:
    """Return the command line of a program.

    Args:
        program: The program.
        address: IP address of its host.
        data: File for data that must survive restarts.
        raftreg: Command that runs raftreg's CLI.
    """
    agent = f"{address}:{AGENT_PORT}"
    if program.what == API:
        module = ("-m", "jepsen_like.mesh.instance", "--journal", data)
        about = ("--name", program.name, "--version", program.version)
        return [sys.executable, *module, *about, "--bind", address, "--port", str(API_PORT)]
    if program.what == GUEST:
        guest = ("-m", "jepsen_like.mesh.guest", "--service", GUEST, "--agent", agent)
        return [sys.executable, *guest, "--bind", address, "--port", str(GUEST_PORT)]
    common = (
        *("proxy", "--http-addr", agent, "--client", address, "--admin-port", str(program.port)),
        *("--proxy-port", "-1", "--drain-s", str(_DRAIN_S)),
    )
    if program.what == SIDECAR:
        return [*raftreg, *common, "--service", API]
    upstreams = (("--upstream", f"{name}:{port}") for name, port in UPSTREAM_PORTS.items())
    return [*raftreg, *common, "--service", SHOP, *(part for each in upstreams for part in each)]
