"""Processes of the demo: servers, agents, sample services, sidecars and the edge."""

import asyncio
import contextlib
import os
import secrets
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from raftreg.errors import RaftregError
from raftreg_cli.demo import plan as plans
from raftreg_cli.demo.plan import Host, Plan, Sample
from raftreg_cli.supervise import die_with_parent
from raftreg_cli.supervise.child import Child

AGENT_GRACE_S = 6.0
SIDECAR_GRACE_S = 2.0
#: Short, because the last servers can't leave without a majority, and their data is deleted anyway.
SERVER_GRACE_S = 1.5
_LOG_TAIL_LINES = 15
_LOG_TAIL_BYTES = 64 * 1024


class DemoFailure(RaftregError):
    """A step of the demo failed."""

    code = "demo"


class Process:
    """A process in a session of its own, which does not get the terminal's Ctrl-C.

    Args:
        name: Name for messages.
        command: Program and arguments.
        log: File for its output.
    """

    def __init__(self, name: str, command: Sequence[str], log: Path) -> None:
        self.name = name
        self.command = list(command)
        self.log = log
        self._child: Child | None = None

    @property
    def running(self) -> bool:
        """True after the start, until the process ends."""
        return self._child is not None and self._child.running

    @property
    def pid(self) -> int:
        """Process id; 0 before the start."""
        return self._child.pid if self._child else 0

    async def start(self) -> None:
        """Start the process, or start it again after its end."""
        self.log.parent.mkdir(parents=True, exist_ok=True)
        # A blocking open is fine: the start of a process takes longer.
        with self.log.open("ab") as output:
            self._child = Child(
                await asyncio.create_subprocess_exec(
                    *die_with_parent.command(self.command),
                    stdin=asyncio.subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                    env=_environment(),
                )
            )

    def signal(self, number: signal.Signals) -> None:
        """Send a signal. Does nothing when the process does not run."""
        if self._child is not None:
            self._child.send(number)

    async def wait(self) -> int:
        """Wait for the end; return the exit code, as `Child.wait`. Returns 0 before the start."""
        return await self._child.wait() if self._child else 0

    async def stop(self, grace_s: float) -> None:
        """Send SIGTERM, and SIGKILL after `grace_s` seconds; wait for the end."""
        if self._child is not None:
            await self._child.stop(grace_s)

    def log_tail(self) -> str:
        """Return the last lines of the log; "" when it can't be read."""
        with contextlib.suppress(OSError), self.log.open("rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - _LOG_TAIL_BYTES))
            lines = file.read().decode("utf-8", "replace").splitlines()
            return "\n".join(lines[-_LOG_TAIL_LINES:])
        return ""


class Cluster:
    """All processes of the demo.

    Args:
        layout: Hosts and services to start.
    """

    def __init__(self, layout: Plan) -> None:
        self.plan = layout
        self.servers = {
            host.name: self._process(host.name, plans.server_command(layout, host))
            for host in (*layout.servers, *layout.east)
        }
        self.agents = {
            host.name: self._process(host.name, plans.agent_command(layout, host))
            for host in layout.agents
        }
        placed = [
            (host, sample) for host in (*layout.agents, *layout.east) for sample in host.samples
        ]
        self.samples = {
            (name := plans.instance_id(host, sample)): self._process(
                name, plans.sample_command(host, sample)
            )
            for host, sample in placed
        }
        self.sidecars = {
            (name := plans.instance_id(host, sample)): self._process(
                f"{name}-sidecar", plans.sidecar_command(host, sample)
            )
            for host, sample in placed
            if host.sidecars
        }
        self.edges = {
            host.name: self._process("edge", plans.edge_command(host))
            for host in layout.agents
            if host.edge_port
        }
        #: Names of processes that were stopped on purpose.
        self.expected_down: set[str] = set()

    def _process(self, name: str, command: Sequence[str]) -> Process:
        return Process(name, command, self.plan.directory / "logs" / f"{name}.log")

    def all(self) -> list[Process]:
        """Return all processes in the order of their start."""
        members = [*self.servers.values(), *self.agents.values()]
        return [*self.samples.values(), *members, *self.sidecars.values(), *self.edges.values()]

    async def start(self) -> None:
        """Write the files of the processes, and start all processes."""
        write_files(self.plan)
        for process in self.all():
            await process.start()

    async def stop(self) -> None:
        """Stop all processes; proxies and agents first, so that they can deregister."""
        proxies = [*self.sidecars.values(), *self.edges.values()]
        await asyncio.gather(*(process.stop(SIDECAR_GRACE_S) for process in proxies))
        await asyncio.gather(*(process.stop(AGENT_GRACE_S) for process in self.agents.values()))
        others = [*self.servers.values(), *self.samples.values()]
        await asyncio.gather(*(process.stop(SERVER_GRACE_S) for process in others))

    def check(self) -> None:
        """Check that all processes run, except those in `expected_down`.

        Raises:
            DemoFailure: A process has ended; the text contains the end of its log.
        """
        for process in self.all():
            if process.pid and not process.running and process.name not in self.expected_down:
                raise DemoFailure(
                    f"{process.name} has ended. The last lines of {process.log}:\n"
                    f"{process.log_tail()}"
                )

    def local_instances(self, sample: Sample) -> list[Process]:
        """Return the processes of a sample service in the first datacenter."""
        hosts = (host for host in self.plan.agents if sample in host.samples)
        return [self.samples[plans.instance_id(host, sample)] for host in hosts]

    def server_at(self, address: str) -> Host | None:
        """Return the server with a Raft address ("host:port"); None when there is none."""
        return next((server for server in self.plan.servers if server.raft == address), None)


@contextlib.asynccontextmanager
async def running(layout: Plan) -> AsyncIterator[Cluster]:
    """Run all processes while a block runs, and stop them at its end."""
    cluster = Cluster(layout)
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.stop()


@contextlib.contextmanager
def directory(wanted: Path | None) -> Iterator[Path]:
    """Give the directory for files of the demo; a temporary one is deleted after the block."""
    if wanted is not None:
        wanted.mkdir(parents=True, exist_ok=True)
        yield wanted.resolve()
        return
    temporary = Path(tempfile.mkdtemp(prefix="raftreg-demo-"))
    try:
        yield temporary
    finally:
        shutil.rmtree(temporary, ignore_errors=True)


def write_files(layout: Plan) -> None:
    """Write the shared key and the agents' service definitions."""
    key = plans.key_file(layout)
    if not key.exists():
        with open(key, "w", opener=_private) as file:  # mode at creation
            file.write(secrets.token_hex(32))
    for host in (*layout.agents, *layout.east):
        target = plans.definitions_dir(layout, host)
        target.mkdir(parents=True, exist_ok=True)
        for sample in host.samples:
            if plans.restarts(host, sample):
                continue  # `raftreg run` registers it
            text = msgspec.json.encode(plans.service_definition(host, sample))
            (target / f"{sample.name}.json").write_bytes(msgspec.json.format(text, indent=2))


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _environment() -> Mapping[str, str]:
    """Return the environment without settings of raftreg, which are meant for other processes.

    The hosts of the demo agree to chaos experiments.
    """
    own = {k: v for k, v in os.environ.items() if not k.startswith(("RAFTREG_", "CONSUL_"))}
    return own | {"RAFTREG_CHAOS_ENABLED": "true", "RAFTREG_CHAOS_OPEN": "true"}
