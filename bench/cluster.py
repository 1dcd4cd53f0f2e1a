"""Clusters of real servers and agents on loopback addresses."""

import asyncio
import contextlib
import os
import re
import signal
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import aiohttp
import msgspec
import psutil

from bench.children import generate
from bench.failure import BenchFailure, check_running
from bench.generator.jobs import DnsJob, Job, Tally, WatchJob, WatchTally
from bench.systems import Raftreg, System
from bench.targets import files
from jepsen_like.environment import loopback
from raftreg_cli.demo import plan as plans
from raftreg_cli.demo.cluster import Process
from raftreg_cli.demo.plan import Host, Plan

READY_S_MAX = 30.0
STOP_S_MAX = 8.0
_PAUSE_S = 0.005
#: Ports as in the demo, on other addresses.
_HTTP_PORT, _DNS_PORT, _RAFT_PORT = 8500, 8600, 8300


class Cluster:
    """Three servers and some agents, with their files in one directory.

    Args:
        system: The system under test.
        layout: Addresses and files.
        session: For requests outside the load.

    Attributes:
        turn: If set, loads alternate with those of the other clusters that have this lock.
    """

    def __init__(self, system: System, layout: Plan, session: aiohttp.ClientSession) -> None:
        self.system = system
        self.layout = layout
        self.session = session
        self.servers = {host.name: host for host in layout.servers}
        self.agents = {host.name: host for host in layout.agents}
        self.turn: asyncio.Lock | None = None
        self._load_cores: list[int] | None = None
        self.processes: dict[str, Process] = {}
        for host in layout.servers:
            self._add(host, system.server_command(layout, host))
        for host in layout.agents:
            self._add(host, system.agent_command(layout, host))

    def _add(self, host: Host, command: list[str]) -> None:
        log = self.layout.directory / "logs" / f"{host.name}.log"
        self.processes[host.name] = Process(host.name, command, log)

    async def start(self, names: list[str]) -> None:
        """Start processes, for the first time or again."""
        for name in names:
            await self.processes[name].start()

    async def kill(self, names: list[str]) -> float:
        """Send SIGKILL and wait; return the time of the signals (`time.perf_counter`)."""
        at = time.perf_counter()
        for name in names:
            self.processes[name].signal(signal.SIGKILL)
        for name in names:
            await self.processes[name].wait()
        return at

    def pause(self, name: str) -> float:
        """Send SIGSTOP, so that the process does not respond; return the time
        (`time.perf_counter`).
        """
        at = time.perf_counter()
        self.processes[name].signal(signal.SIGSTOP)
        return at

    def resume(self, name: str) -> None:
        """Send SIGCONT."""
        self.processes[name].signal(signal.SIGCONT)

    async def stop(self) -> None:
        """Kill all processes."""
        agents = [self.processes[name] for name in self.agents]
        servers = [self.processes[name] for name in self.servers]
        for group in (agents, servers):
            for one in group:
                # The data is not needed any more, so an orderly stop would only take time.
                one.signal(signal.SIGKILL)
            await asyncio.gather(*(one.wait() for one in group))

    def isolate(self, name: str) -> None:
        """Give a process the first core, and the other processes and the load all others."""
        first, *others = sorted(os.sched_getaffinity(0))
        self._load_cores = others or [first]
        for each, process in self.processes.items():
            psutil.Process(process.pid).cpu_affinity([first] if each == name else self._load_cores)

    def rss_bytes(self, name: str) -> int:
        """Return the resident memory of a process."""
        pid = self.processes[name].pid
        return int(psutil.Process(pid).memory_info().rss)

    def cpu_s(self, name: str) -> float:
        """Return the CPU seconds that a process has used so far, in user mode and in the
        kernel.
        """
        times = psutil.Process(self.processes[name].pid).cpu_times()
        return float(times.user + times.system)

    def all_cpu_s(self) -> float:
        """Return the CPU seconds of all running processes."""
        return sum(self.cpu_s(name) for name, one in self.processes.items() if one.running)

    async def put(self, host: Host, path: str, body: bytes, timeout_s: float = 2.0) -> bool:
        """Send one PUT; return True for status 200."""
        try:
            async with self.session.put(
                f"http://{host.http}{path}",
                data=body,
                timeout=aiohttp.ClientTimeout(total=timeout_s),
            ) as answer:
                await answer.read()
                return answer.status == 200
        except aiohttp.ClientError, TimeoutError:
            return False

    async def get(self, host: Host, path: str, timeout_s: float = 5.0) -> tuple[int, bytes, int]:
        """Send one GET; return status (0 without a response), body and X-Consul-Index."""
        try:
            async with self.session.get(
                f"http://{host.http}{path}", timeout=aiohttp.ClientTimeout(total=timeout_s)
            ) as answer:
                body = await answer.read()
                return answer.status, body, int(answer.headers.get("X-Consul-Index", "0"))
        except aiohttp.ClientError, TimeoutError:
            return 0, b"", 0

    async def first_write(
        self, among: list[str], since: float, attempt_s: float = READY_S_MAX
    ) -> float:
        """Return the seconds from `since` to the first write that any of these servers accepts.

        A write without a response is sent again after `attempt_s`.

        Raises:
            BenchFailure: None did within `READY_S_MAX`.
        """
        tries = [asyncio.ensure_future(self._write_until(n, attempt_s)) for n in among]  # noqa: TID251  # ended below
        try:
            done, _ = await asyncio.wait(
                tries, timeout=READY_S_MAX, return_when=asyncio.FIRST_COMPLETED
            )
            at = time.perf_counter()
        finally:
            for one in tries:
                one.cancel()
            await asyncio.gather(*tries, return_exceptions=True)
        if not done:
            raise BenchFailure(f"no server took a write in {READY_S_MAX:.0f} s{self.log_tails()}")
        return at - since

    async def _write_until(self, name: str, attempt_s: float) -> None:
        # Polling is the measurement: a server does not report when it begins to listen.
        while not await self.put(self.servers[name], "/v1/kv/first", b"x", attempt_s):  # noqa: ASYNC110
            await asyncio.sleep(_PAUSE_S)

    def log_tails(self) -> str:
        """Return the end of each process's log, below its name."""
        return "".join(
            f"\n--- {name}\n{process.log_tail()}" for name, process in self.processes.items()
        )

    async def leader(self) -> str:
        """Return the name of the leader.

        Raises:
            BenchFailure: There is none within `READY_S_MAX`.
        """
        deadline = time.perf_counter() + READY_S_MAX
        while time.perf_counter() < deadline:
            for name, host in self.servers.items():
                if not self.processes[name].running:
                    continue
                address = await self.leader_address(host)
                for candidate, other in self.servers.items():
                    if other.address == address and self.processes[candidate].running:
                        return candidate
            await asyncio.sleep(_PAUSE_S * 10)
        raise BenchFailure(f"no leader in {READY_S_MAX:.0f} s{self.log_tails()}")

    async def leader_address(self, host: Host) -> str:
        """Return the leader's IP address according to a server; "" if it names none."""
        status, body, _ = await self.get(host, "/v1/status/leader", 2.0)
        address = body.decode("utf-8", "replace").strip('"\n').rpartition(":")[0]
        return address if status == 200 else ""

    async def until_answers(self, name: str, limit_s: float = READY_S_MAX) -> None:
        """Wait until a host answers a linearizable read, so that it has started and caught up.

        Raises:
            BenchFailure: It does not within `limit_s`, or it has ended.
        """
        deadline = time.perf_counter() + limit_s
        while time.perf_counter() < deadline:
            await check_running(self.processes[name])
            if await self.answers(self.host(name)):
                return
            await asyncio.sleep(_PAUSE_S * 4)
        raise BenchFailure(f"{name} does not answer after {limit_s:.0f} s{self.log_tails()}")

    async def answers(self, host: Host) -> bool:
        """Return True if a host answers a linearizable read."""
        status, _, _ = await self.get(host, "/v1/kv/first", 2.0)
        return status in {200, 404}

    def host(self, name: str) -> Host:
        """Return a server or an agent by name."""
        return self.servers.get(name) or self.agents[name]

    async def ready(self) -> str:
        """Wait until all running hosts respond; return the name of the leader."""
        for name, process in self.processes.items():
            if process.running:
                await self.until_answers(name)
        return await self.leader()

    async def lead_at_agent(self) -> None:
        """Make the server leader that the first agent has chosen at random. For raftreg only.

        Two clusters differ by a tenth if only one of them has a follower between agent and leader.

        Raises:
            BenchFailure: The transfer failed.
        """
        agent = self.layout.agents[0]
        for port in range(1, 10):
            body = msgspec.json.encode({"Name": "first", "Port": port})
            await self.put(agent, "/v1/agent/service/register", body)
        syncs = {name: await self._syncs_at(host) for name, host in self.servers.items()}
        chosen = self.servers[max(syncs, key=syncs.__getitem__)]
        if chosen.name != await self.leader():
            _, body, _ = await self.get(chosen, "/v1/operator/raft/configuration")
            ids = {server["Node"]: server["ID"] for server in msgspec.json.decode(body)["Servers"]}
            path = f"/v1/operator/raft/transfer-leader?id={ids[chosen.name]}"
            if not await self.put(chosen, path, b"", READY_S_MAX):
                raise BenchFailure(f"{chosen.name} does not take over{self.log_tails()}")
            await self.ready()

    async def _syncs_at(self, server: Host) -> float:
        _, page, _ = await self.get(server, "/v1/agent/metrics?format=prometheus")
        return sum(map(float, re.findall(rb"http_requests_total.*node-sync.* (.+)", page)))

    async def until_rows(self, host: Host, path: str, rows: int) -> None:
        """Wait until a list at a host has a number of rows.

        Raises:
            BenchFailure: It does not within `READY_S_MAX`.
        """
        deadline = time.perf_counter() + READY_S_MAX
        status, body = 0, b""
        while time.perf_counter() < deadline:
            status, body, _ = await self.get(host, path)
            if status == 200 and len(msgspec.json.decode(body)) == rows:
                return
            await asyncio.sleep(_PAUSE_S * 10)
        raise BenchFailure(
            f"{self.system.name}: {path} at {host.name} has not {rows} rows: "
            f"status {status}, {len(body)} B{self.log_tails()}"
        )

    async def load(self, job: Job | DnsJob) -> Tally:
        """Send a load from the generator's process.

        Raises:
            BenchFailure: The generator failed, or requests did.
        """
        tally = await self._generate(job, Tally)
        if tally.failures:
            raise BenchFailure(
                f"{self.system.name}: load on {job.address}: some requests failed: "
                f"{tally.failures} beside {tally.answers}: {job}{self.log_tails()}"
            )
        return tally

    async def watch(self, job: WatchJob) -> WatchTally:
        """Run watchers in the generator's process.

        Raises:
            BenchFailure: A watcher was not notified.
        """
        return await self._generate(job, WatchTally)

    async def _generate[T](self, job: Job | DnsJob | WatchJob, tally: type[T]) -> T:
        job = msgspec.structs.replace(job, takes_turns=self.turn is not None)
        try:
            return await generate(job, tally, self._load_cores, self.turn)
        except BenchFailure as error:
            raise BenchFailure(f"{self.system.name}: {error.message}{self.log_tails()}") from error


@contextlib.asynccontextmanager
async def cluster(
    parent: Path | None,
    agents: int = 0,
    *,
    start: bool = True,
    system: System | None = None,
    kind: type[Cluster] = Cluster,
) -> AsyncIterator[Cluster]:
    """Run a cluster in a new directory while the block runs; remove processes and files after it.

    Args:
        parent: Parent of the new directory, whose disk is measured; None: that of temporary files.
        agents: Number of agents in addition to the three servers.
        start: Start all processes and wait until they respond.
        system: The system to start; None: raftreg.
        kind: Class of the cluster, for a system with another API.
    """
    system = system or Raftreg()
    with files(parent) as directory, claimed_layout(directory, agents) as layout:
        system.write_files(layout)
        async with aiohttp.ClientSession() as session:
            made = kind(system, layout, session)
            try:
                if start:
                    await made.start([*made.servers, *made.agents])
                    await made.ready()
                yield made
            finally:
                await made.stop()


@contextlib.contextmanager
def claimed_layout(directory: Path, agents: int) -> Iterator[Plan]:
    """Yield a layout of three servers and some agents, on addresses that no other run gets.

    Raises:
        BenchFailure: A port is in use, by a program that listens on all addresses.
    """
    with loopback.claimed() as net:
        layout = Plan(
            tuple(
                Host(f"server-{i + 1}", f"{net}.{i + 1}", _HTTP_PORT, _DNS_PORT, _RAFT_PORT)
                for i in range(3)
            ),
            tuple(
                Host(f"agent-{i + 1}", f"{net}.{i + 11}", _HTTP_PORT, _DNS_PORT)
                for i in range(agents)
            ),
            directory,
        )
        if problem := plans.busy(layout):
            raise BenchFailure(f"no free addresses: {problem}")
        yield layout
