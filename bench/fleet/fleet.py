"""A cluster with a fleet of simulated agents in worker processes."""

import asyncio
import contextlib
import math
import os
import resource
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.cluster import Cluster, cluster
from bench.failure import BenchFailure
from bench.fleet.enrolment import Enrolment
from bench.fleet.network import CLOCK
from bench.fleet.observer import Observer
from bench.fleet.orders import Order, Report, Setup
from bench.fleet.secured import SecuredRaftreg
from bench.secured import certificate_of, https_url
from bench.systems import Raftreg
from raftreg.client.api import RegistryClient
from raftreg.client.http import TOKEN_HEADER
from raftreg.http.reply import AGENT_HEADER
from raftreg_cli.supervise import die_with_parent

#: Longest wait for a fleet to become whole.
WHOLE_S_MAX: Final = 300.0
#: Files of a worker for each agent: a link to each server, its copy in a cut, one to spare.
_FILES: Final = 7
_FILES_WITHOUT_LINKS: Final = 16
_AGENTS_PER_WORKER_MIN: Final = 500
_LOOK_S: Final = 0.1
_SAY_S: Final = 5.0
_LINE_BYTES_MAX: Final = 1 << 24


class Shape(msgspec.Struct, frozen=True):
    """What a fleet consists of.

    Attributes:
        agents: Number of agents.
        without_links: Number of those that use no links.
        servers: The version of raftreg that the servers run; None: this one.
    """

    agents: int
    without_links: int = 0
    servers: Raftreg | None = None

    @property
    def workers(self) -> int:
        """Number of worker processes: enough for the limit of open files, and for the cores."""
        with_links = self.agents - self.without_links if self.servers is None else 0
        files = with_links * _FILES + (self.agents - with_links) * _FILES_WITHOUT_LINKS
        for_cores = min(os.cpu_count() or 1, self.agents // _AGENTS_PER_WORKER_MIN)
        return max(math.ceil(files / resource.getrlimit(resource.RLIMIT_NOFILE)[0]), for_cores)


class Fleet:
    """A running fleet.

    Args:
        shape: What it consists of.
        servers: Its cluster.
        secret: The management token.
        client: A client with that token.
        say: Prints a line about the progress.

    Attributes:
        observer: A whole view.
    """

    def __init__(
        self,
        shape: Shape,
        servers: Cluster,
        secret: str,
        client: RegistryClient,
        say: Callable[[str], None],
    ) -> None:
        self.shape, self.servers, self.secret, self.client = shape, servers, secret, client
        self._say = say
        self.observer = Observer(client)
        self._workers: list[asyncio.subprocess.Process] = []

    def setup_of(self, numbers: range) -> Setup:
        """Return the settings of a worker with some hosts."""
        cert, key = certificate_of(self.servers.layout, "client")
        hosts = self.servers.layout.servers
        listed = {server.https: server.id for server in self.observer.servers}
        return Setup(
            hosts=self.shape.agents,
            numbers=list(numbers),
            without_links=self.shape.without_links,
            servers={listed.get(https_url(host), host.name): https_url(host) for host in hosts},
            secret=self.secret,
            cert_file=str(cert),
            key_file=str(key),
            epoch=self.observer.epoch,
            index=self.observer.catalog.index,
        )

    async def start_workers(self) -> None:
        """Start the workers. Their agents begin with the view that the observer has."""
        urls = set(map(https_url, self.servers.layout.servers))
        async with asyncio.timeout(WHOLE_S_MAX):
            await self.observer.ready.wait()
            while {s.https for s in self.observer.servers} != urls:  # noqa: ASYNC110
                await asyncio.sleep(_LOOK_S)
        for first in range(self.shape.workers):
            worker = await asyncio.create_subprocess_exec(
                *die_with_parent.command([sys.executable, "-m", "bench.fleet.worker"]),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                start_new_session=True,
                limit=_LINE_BYTES_MAX,
            )
            self._workers.append(worker)
            _send(worker, self.setup_of(range(first, self.shape.agents, self.shape.workers)))

    async def stop_workers(self) -> None:
        """Kill the workers."""
        for worker in self._workers:
            if worker.returncode is None:
                worker.kill()
            await worker.wait()

    async def order(self, order: Order) -> Report:
        """Let all workers carry out an order; return the sum of their reports.

        Raises:
            BenchFailure: A worker has ended. It has printed the reason.
        """
        for worker in self._workers:
            _send(worker, order)
        counts: Counter[str] = Counter()
        delays: Counter[int] = Counter()
        lag_s = 0.0
        for worker in self._workers:
            assert worker.stdout is not None
            if not (line := await worker.stdout.readline()):
                raise BenchFailure("a worker of the simulator has ended")
            report = msgspec.json.decode(line, type=Report)
            counts.update(report.counts)
            delays.update(report.delays)
            lag_s = max(lag_s, report.lag_s)
        return Report(counts=dict(counts), delays=delays, lag_s=lag_s)

    async def until_whole(self, since_s: float) -> float:
        """Wait until no host is dead, and each agent has renewed and has a current view.

        Args:
            since_s: Only renewals and beats after this monotonic time count.

        Returns:
            The seconds since then.

        Raises:
            BenchFailure: It takes longer than `WHOLE_S_MAX`.
        """
        said_s = since_s
        while (asked_s := CLOCK.monotonic()) - since_s < WHOLE_S_MAX:
            unserved = (await self.order(Order("count", since_s=since_s))).counts["unserved"]
            age_s = self.observer.age_s
            is_current = age_s is not None and CLOCK.monotonic() - age_s > since_s
            if not unserved and is_current and not self.observer.dead:
                return CLOCK.monotonic() - since_s
            if asked_s - said_s >= _SAY_S:  # these seconds may be minutes of real time
                said_s = asked_s
                self._say(f"{unserved:,.0f} agents are not served after {asked_s - since_s:.0f} s")
            # Counting costs the workers time in proportion to their agents.
            await asyncio.sleep(
                max(self.shape.agents / 10_000, _LOOK_S, CLOCK.monotonic() - asked_s)
            )
        dead = len(self.observer.dead)
        raise BenchFailure(
            f"the fleet is not whole after {WHOLE_S_MAX:.0f} s: {dead} hosts are dead"
        )

    async def settle(self) -> None:
        """Bring the fleet into the state in which it is minutes after the last event.

        Raises:
            BenchFailure: It does not become whole.
        """
        await self.order(Order("settle"))
        for _ in range(2):  # a view moves at its next beat
            await self.until_whole(CLOCK.monotonic())


def _send(worker: asyncio.subprocess.Process, message: Setup | Order) -> None:
    assert worker.stdin is not None
    worker.stdin.write(msgspec.json.encode(message) + b"\n")


@contextlib.asynccontextmanager
async def running_fleet(
    shape: Shape, parent: Path | None, say: Callable[[str], None]
) -> AsyncIterator[Fleet]:
    """Run three servers and a fleet while the block runs.

    Args:
        shape: What the fleet consists of.
        parent: See `cluster`.
        say: Prints a line about the progress.

    Raises:
        RaftregError: It can't be set up.
    """
    system = SecuredRaftreg(shape.servers or Raftreg())
    async with contextlib.AsyncExitStack() as stack:
        servers = await stack.enter_async_context(cluster(parent, start=False, system=system))
        servers.session.headers[TOKEN_HEADER] = system.secret
        await servers.start(list(servers.servers))
        await servers.ready()
        addresses = [host.http for host in servers.layout.servers]
        client = await stack.enter_async_context(RegistryClient(addresses, timeout_s=WHOLE_S_MAX))
        client.use_headers({TOKEN_HEADER: system.secret, AGENT_HEADER: "observer"})
        fleet = Fleet(shape, servers, system.secret, client, say)
        stack.push_async_callback(fleet.stop_workers)
        enrolment = Enrolment(client, system.secret)
        keeping = _beside(stack, enrolment.keep_alive())
        say(f"registering {shape.agents:,} hosts")
        await enrolment.enrol(shape.agents)
        _beside(stack, fleet.observer.run())
        await fleet.start_workers()
        say(f"connecting {shape.agents:,} agents")
        await fleet.order(Order("settle"))
        keeping.cancel()
        yield fleet


def _beside(
    stack: contextlib.AsyncExitStack, work: Coroutine[Any, Any, None]
) -> asyncio.Task[None]:
    """Run a task until the stack ends. A task group would wrap the errors of the block."""
    task = asyncio.get_running_loop().create_task(work)
    stack.push_async_callback(asyncio.wait, [task])
    stack.callback(task.cancel)
    return task
