"""A cluster of real processes: servers and agents, each with its own loopback address."""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from raftreg_cli.supervise import die_with_parent
from tests.e2e.addresses import AddressBlock
from tests.support.process_logs import tail
from tests.support.tools import RELEASED, find

RAFT_PORT, HTTP_PORT, DNS_PORT = 8300, 8500, 8600
#: Settings of a server with which a busy machine causes no election and ends no lease of its host.
#: A broken connection still starts a pre-vote.
PATIENT = "election_timeout_s = [4, 6]\nlease_ttl_s = 30\n"
_STOP_S_MAX = 20.0


class Member:
    """A host with its process, which may be stopped and started again.

    Args:
        name: Node name.
        kind: "server" or "agent".
        address: Loopback address.
        directory: Directory for its files.

    Attributes:
        flags: Further command-line arguments.
        variables: Further environment variables.
        sources: Source tree of a release, which runs on Python 3.11; None: the version under test.
    """

    def __init__(self, name: str, kind: str, address: str, directory: Path) -> None:
        self.name = name
        self.kind = kind
        self.address = address
        self.directory = directory
        self.flags: list[str] = []
        self.variables: dict[str, str] = {}
        self.sources: Path | None = None
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def data_dir(self) -> Path:
        """Data directory, which a restart keeps."""
        return self.directory / "data"

    @property
    def definitions(self) -> Path:
        """Directory for the agent's service definitions."""
        return self.directory / "definitions"

    @property
    def url(self) -> str:
        """URL of the HTTP API."""
        return f"http://{self.address}:{HTTP_PORT}"

    @property
    def raft_address(self) -> str:
        """Address of a server's Raft port, as host:port."""
        return f"{self.address}:{RAFT_PORT}"

    @property
    def running(self) -> bool:
        """True after the start, until the process ends."""
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        """Process id.

        Raises:
            RuntimeError: The process does not run.
        """
        if self._process is None or not self.running:
            raise RuntimeError(f"{self.name} does not run")
        return self._process.pid

    def start(self, command: Sequence[str]) -> None:
        """Start the process. It is killed when the test process dies."""
        self.directory.mkdir(parents=True, exist_ok=True)
        self.definitions.mkdir(exist_ok=True)
        if self.sources is not None:
            python = find("python3.11", RELEASED)
            command = [python if word == sys.executable else word for word in command]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                die_with_parent.command([*command, *self.flags]),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                cwd=self.sources,  # first entry of Python's import path
                env=clean_environment() | self._import_path() | self.variables,
            )

    def _import_path(self) -> dict[str, str]:
        if self.sources is None:
            return {}
        packages = (self.sources, self.sources / "agent", self.sources / "cli")
        return {"PYTHONPATH": os.pathsep.join(map(str, packages))}

    def send(self, number: signal.Signals) -> None:
        """Send a signal. Does nothing when the process does not run."""
        if self._process is not None and self.running:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    def kill(self) -> None:
        """Kill the process with SIGKILL, and wait for its end."""
        self.send(signal.SIGKILL)
        if self._process is not None:
            self._process.wait()

    async def stop(self) -> int:
        """Stop the process with SIGTERM; return its exit code.

        Raises:
            subprocess.TimeoutExpired: The process did not end in 20 s.
        """
        self.send(signal.SIGTERM)
        if self._process is None:
            return 0
        return await asyncio.to_thread(self._process.wait, _STOP_S_MAX)

    @property
    def log(self) -> Path:
        """Log file of all runs of the process."""
        return self.directory / "log"

    def log_tail(self) -> str:
        """Return the end of the log."""
        return tail(self.log)


class Cluster:
    """Servers and agents for tests. `start` has to be called first.

    Args:
        addresses: Addresses for the hosts.
        directory: Directory for all files.
        servers: Number of servers.
        agents: Number of agents.
        name: Prefix of the node names, to distinguish two clusters in logs.
    """

    def __init__(
        self,
        addresses: AddressBlock,
        directory: Path,
        *,
        servers: int = 3,
        agents: int = 2,
        name: str = "",
    ) -> None:
        self._addresses = addresses
        self._directory = directory
        network = addresses.network()
        self.servers = [
            Member(f"{name}server-{i}", "server", f"{network}.{i}", directory / f"server-{i}")
            for i in range(1, servers + 1)
        ]
        self.agents = [
            Member(f"{name}agent-{i}", "agent", f"{network}.{10 + i}", directory / f"agent-{i}")
            for i in range(1, agents + 1)
        ]

    @property
    def members(self) -> list[Member]:
        """Servers and agents."""
        return [*self.servers, *self.agents]

    def member(self, name: str) -> Member:
        """Return the host with this node name."""
        return next(member for member in self.members if member.name == name)

    def start(self, members: Iterable[Member] | None = None) -> None:
        """Start the given members (default: all), except those that run already."""
        for member in self.members if members is None else members:
            if not member.running:
                member.start(self._command(member))

    def kill(self, members: Iterable[Member] | None = None) -> None:
        """Kill the given members (default: all) at the same moment, and wait for their end."""
        chosen = self.members if members is None else list(members)
        for member in chosen:
            member.send(signal.SIGKILL)
        for member in chosen:
            member.kill()

    def wipe(self, member: Member) -> None:
        """Delete the data of a stopped member, as if its disk was replaced."""
        if member.running:
            raise RuntimeError(f"{member.name} is running: kill it first")
        shutil.rmtree(member.data_dir, ignore_errors=True)

    def readdress(self, members: Iterable[Member] | None = None) -> None:
        """Give the stopped members (default: all) new addresses; their data does not change."""
        network = self._addresses.network()
        for member in self.members if members is None else members:
            if member.running:
                raise RuntimeError(f"{member.name} is running: kill it first")
            member.address = f"{network}.{member.address.rpartition('.')[2]}"

    def others(self, member: Member) -> list[Member]:
        """Return the other servers."""
        return [server for server in self.servers if server is not member]

    def _command(self, member: Member) -> list[str]:
        command = [
            *raftreg(member.kind),
            *("--node", member.name, "--data-dir", str(member.data_dir)),
            *("--bind", member.address, "--client", member.address),
        ]
        if member.kind == "agent":
            joins = [f"{server.address}:{HTTP_PORT}" for server in self.servers]
            command += ["--config-dir", str(member.definitions)]
        else:
            joins = [server.raft_address for server in self.servers]
            command += ["--bootstrap-expect", str(len(self.servers))]
        return [*command, *(part for join in joins for part in ("--join", join))]


def raftreg(*arguments: str) -> list[str]:
    """Return the command line of `raftreg` for this Python environment."""
    return [sys.executable, "-m", "raftreg_cli.main", *arguments]


def clean_environment() -> dict[str, str]:
    """Return the environment without settings for raftreg, Consul and the test tools."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("RAFTREG_", "CONSUL_", "COV_", "PYTEST_"))
    }
