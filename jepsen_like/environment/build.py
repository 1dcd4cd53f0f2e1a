"""Builds the environment of a run: hosts, network, disks, clocks, and a cluster that responds.

    async with build(Settings(servers=3, logs=folder)) as environment:
        leader = await environment.leader()

Inside a sandbox (`sandbox.enter`) every host has a network namespace. Elsewhere the hosts share the
loopback interface of this machine, and `environment.network` is None. Everything is removed at the
end.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import aiohttp
import msgspec

from jepsen_like.client import TOKEN_HEADER
from jepsen_like.environment import disk, loopback, network, sandbox
from jepsen_like.environment.access import AccessControl
from jepsen_like.environment.api import DiskControl, Host, Need, Network
from jepsen_like.environment.clock import Clock
from jepsen_like.environment.hosts import HTTP_PORT, RAFT_PORT, Busy, ProcessHost
from jepsen_like.mesh import layout
from raftreg_cli.supervise import die_with_parent

SERVERS_MAX: Final = 15
SPARES_MAX: Final = 15
AGENTS_MAX: Final = 100
READY_S_MAX: Final = 60.0
_ASK_S: Final = 2.0
_POLL_S: Final = 0.05
_BODY_BYTES_MAX: Final = 8 << 20
_GONE_S: Final = 10.0
_TEXT_BYTES_MAX: Final = 300  #: kept of a response that is not JSON
_TAIL_BYTES: Final = 4096  #: read from the end of a log to find its last line
_FIRST_SPARE: Final = 31  #: last byte of the address; servers start at 1
_FIRST_AGENT: Final = 101


class NotReady(Exception):
    """The cluster did not start; the text names the missing hosts and their logs."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Number and kinds of the hosts to build.

    Attributes:
        logs: Folder for the logs of all processes; it is created.
        servers, spares, agents: Number of hosts. Spares are created but not started.
        disk: Mount a simulated disk under the data of every server and spare.
        clock: Give every server and spare a clock of its own.
        mesh: Run the programs of `jepsen_like.mesh.layout` on the agents' hosts.
        client_rules: Turn access control on, and give the clients these rights; None: leave it off.
        loopback: Use no namespaces, even inside a sandbox.
        seed: Random seed of the network.
        command_prefix: Command that runs raftreg; "server" or "agent" and flags follow.
        server_flags, agent_flags: Additional flags.
        data_root: Parent folder of the data; None: the sandbox's or the system's temporary folder.
        ready_s: Time limit for the start of the cluster, in seconds.
    """

    logs: Path
    servers: int = 3
    spares: int = 0
    agents: int = 0
    disk: bool = False
    clock: bool = False
    mesh: bool = False
    client_rules: str | None = None
    loopback: bool = False
    seed: int = 0
    command_prefix: tuple[str, ...] = (sys.executable, "-m", "raftreg_cli.main")
    server_flags: tuple[str, ...] = ()
    agent_flags: tuple[str, ...] = ()
    data_root: Path | None = None
    ready_s: float = READY_S_MAX

    def __post_init__(self) -> None:
        for what, number, least, most in (
            ("servers", self.servers, 1, SERVERS_MAX),
            ("spares", self.spares, 0, SPARES_MAX),
            ("agents", self.agents, 0, AGENTS_MAX),
        ):
            if not least <= number <= most:
                raise ValueError(f"{number} {what}; there can be {least} to {most}")

    @classmethod
    def of_needs(cls, needs: Iterable[Need], **rest: Any) -> Settings:
        """Return settings with the disks and clocks that faults need."""
        wanted = set(needs)
        return cls(disk=Need.DISK in wanted, clock=Need.CLOCK in wanted, **rest)


class LocalEnvironment:
    """Hosts and network of a run on this machine (`api.Environment`).

    Args:
        servers, spares, agents: The hosts.
        programs: Programs on the agents' hosts.
        network: The network; None on loopback.
        session: Sends the nemesis's own requests.
        access: Access control of the cluster; None if it is off.
    """

    def __init__(
        self,
        servers: list[Host],
        spares: list[Host],
        agents: list[Host],
        programs: list[Host],
        network: Network | None,
        session: aiohttp.ClientSession,
        access: AccessControl | None = None,
    ) -> None:
        self.servers = servers
        self.spares = spares
        self.agents = agents
        self.programs = programs
        self.network = network
        self._session = session
        self._access = access

    @property
    def hosts(self) -> list[Host]:
        """All hosts and programs."""
        return [*self.servers, *self.spares, *self.agents, *self.programs]

    @property
    def addresses(self) -> dict[str, str]:
        """IP addresses by name."""
        return {host.name: host.address for host in self.hosts}

    @property
    def client_token(self) -> str:
        """Token of the clients; "" without access control."""
        return "" if self._access is None else self._access.clients

    def host(self, name: str) -> Host:
        """Return a host by name.

        Raises:
            KeyError: No host has this name.
        """
        for host in self.hosts:
            if host.name == name:
                return host
        raise KeyError(name)

    async def leader(self, timeout_s: float = 5.0) -> Host | None:
        """Return the server that says it leads, in the highest term; None if none does within
        `timeout_s`.

        A paused server can't be asked, so it is never returned, even if the others still follow it.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while True:
                    if found := await self._claimants():
                        return max(found, key=lambda claim: claim[0])[1]
                    await asyncio.sleep(_POLL_S)
        return None

    async def _claimants(self) -> list[tuple[int, Host]]:
        running = [h for h in (*self.servers, *self.spares) if h.state() not in {"-", "T", "t"}]
        terms = await asyncio.gather(*(self._leads(host) for host in running))
        return [(term, host) for term, host in zip(terms, running, strict=True) if term is not None]

    async def _leads(self, host: Host) -> int | None:
        """Return the term in which a server says that it leads itself; None if it does not."""
        health = await self.ask(host, "/v1/operator/autopilot/health?stale")
        if not isinstance(health, dict):
            return None
        entries = health.get("Servers", [])
        return next((entry["LastTerm"] for entry in entries if entry["Leader"]), None)

    async def ask(self, host: Host, path: str, method: str = "GET", body: Any = None) -> Any:
        """Send one HTTP request of the nemesis to a host.

        Returns:
            The decoded JSON, whatever the status; {"status": …, "text": …} if it is not JSON; None
            without a response within two seconds.
        """
        url = f"http://{host.address}:{host.port}{path}"
        data = None if body is None else msgspec.json.encode(body)
        try:
            async with self._session.request(method, url, data=data) as response:
                answer = await response.content.read(_BODY_BYTES_MAX)
        except (aiohttp.ClientError, OSError, TimeoutError):
            return None
        try:
            return msgspec.json.decode(answer)
        except msgspec.DecodeError:
            text = answer[:_TEXT_BYTES_MAX].decode("utf-8", "replace")
            return {"status": response.status, "text": text}

    async def start(self, timeout_s: float) -> None:
        """Start servers, then agents, and wait until each responds; then start the programs.

        Raises:
            NotReady: A host did not respond in time, or ended.
        """
        await self._start(self.servers, timeout_s)
        if self._access is not None:
            await self._create_tokens(self._access, timeout_s)
        await self._start(self.agents, timeout_s)
        for program in self.programs:
            await program.start()

    async def _create_tokens(self, access: AccessControl, timeout_s: float) -> None:
        """Create the tokens of all processes and clients; see `start` for the error."""
        try:
            async with asyncio.timeout(timeout_s):
                await access.create(partial(self.ask, self.servers[0]))
        except TimeoutError:
            raise NotReady(f"the tokens were not created within {timeout_s:g} s") from None

    async def _start(self, hosts: list[Host], timeout_s: float) -> None:
        """Start hosts, and wait until all of them answer a linearizable read.

        Raises:
            NotReady: A host has ended, or does not answer in time.
        """
        for host in hosts:
            await host.start()
        missing = list(hosts)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while True:
                    missing = await self._not_ready(missing)
                    if not missing:
                        return
                    await asyncio.sleep(_POLL_S)
        names = ", ".join(f"{host.name} (state {host.state()}, see {host.log})" for host in missing)
        raise NotReady(f"no answer within {timeout_s:g} s from {names}")

    async def _not_ready(self, hosts: list[Host]) -> list[Host]:
        """Return the hosts that do not answer a linearizable read; see `_start` for the error."""
        ended = [host for host in hosts if host.pid is None]
        if ended:
            said = _last_line(ended[0].log)
            raise NotReady(f"{ended[0].name} ended at once: {said} (see {ended[0].log})")
        # A linearizable read succeeds only if the host knows a leader with a majority.
        answers = await asyncio.gather(
            *(self.ask(host, "/v1/kv/jepsen/ready?keys&consistent") for host in hosts)
        )
        return [
            host
            for host, answer in zip(hosts, answers, strict=True)
            if not (isinstance(answer, list) or _is_absent(answer))
        ]


def _last_line(log: Path) -> str:
    """Return the last line in a log; "no message" when the log is empty."""
    with log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - _TAIL_BYTES))
        lines = file.read().decode("utf-8", "replace").split("\n")
    return next((line.strip() for line in reversed(lines) if line.strip()), "no message")


def _is_absent(answer: Any) -> bool:
    return isinstance(answer, dict) and answer.get("status") == 404


@contextlib.asynccontextmanager
async def build(settings: Settings) -> AsyncIterator[LocalEnvironment]:
    """Yield an environment whose cluster responds; remove everything at the end.

    Raises:
        NotReady: The cluster does not start.
        network.NetworkLost: The network can't be created.
        OSError: A folder or a disk can't be created.
    """
    settings.logs.mkdir(parents=True, exist_ok=True)
    async with contextlib.AsyncExitStack() as stack:
        environment = await _create(settings, stack)
        await environment.start(settings.ready_s)
        yield environment


async def _create(settings: Settings, stack: contextlib.AsyncExitStack) -> LocalEnvironment:
    """Build network, hosts and programs, not started yet. The stack ends and removes them."""
    data = _data_folder(settings, stack)
    addresses = _Addresses(settings)
    switch: Network | None = None
    if sandbox.inside() and not settings.loopback:
        named = addresses.named(network.address_of)
        log = settings.logs / "switch.log"
        switch = await stack.enter_async_context(
            network.open_network(named, seed=settings.seed, log=log)
        )
    else:
        net = stack.enter_context(loopback.claimed())
        named = addresses.named(lambda number: f"{net}.{number}")
    rules = settings.client_rules
    access = None if rules is None else AccessControl(rules, named)
    builder = _HostBuilder(settings, named, data, stack, access, namespaces=switch is not None)
    hosts = {name: await builder.host(name) for name in named}
    beside = layout.programs(addresses.agents) if settings.mesh else []
    programs = [builder.program(each) for each in beside]
    stack.push_async_callback(_end_all, [*hosts.values(), *programs])
    session = aiohttp.ClientSession(
        timeout=aiohttp.ClientTimeout(total=_ASK_S),
        connector=aiohttp.TCPConnector(force_close=True),
        headers={} if access is None else {TOKEN_HEADER: access.operator},
    )
    await stack.enter_async_context(session)

    def named_hosts(names: Iterable[str]) -> list[Host]:
        return [hosts[name] for name in names]

    return LocalEnvironment(
        named_hosts(addresses.servers),
        named_hosts(addresses.spares),
        named_hosts(addresses.agents),
        programs,
        switch,
        session,
        access,
    )


def _data_folder(settings: Settings, stack: contextlib.AsyncExitStack) -> Path:
    root = settings.data_root or sandbox.scratch()
    folder = Path(tempfile.mkdtemp(prefix="jepsen-like-", dir=root))
    stack.callback(shutil.rmtree, folder, ignore_errors=True)
    return folder


class _Addresses:
    """Names of the hosts of each kind, and the numbers in their addresses."""

    def __init__(self, settings: Settings) -> None:
        first_spare = settings.servers + 1
        self.servers = [f"n{i}" for i in range(1, settings.servers + 1)]
        self.spares = [f"n{i}" for i in range(first_spare, first_spare + settings.spares)]
        self.agents = [f"a{i}" for i in range(1, settings.agents + 1)]

    def named(self, address_of: Callable[[int], str]) -> dict[str, str]:
        """Return the addresses by name."""
        kinds = ((1, self.servers), (_FIRST_SPARE, self.spares), (_FIRST_AGENT, self.agents))
        return {
            name: address_of(number)
            for first, names in kinds
            for number, name in enumerate(names, first)
        }


class _HostBuilder:
    """Creates the hosts of an environment."""

    def __init__(
        self,
        settings: Settings,
        addresses: Mapping[str, str],
        data: Path,
        stack: contextlib.AsyncExitStack,
        access: AccessControl | None,
        *,
        namespaces: bool,
    ) -> None:
        self._settings = settings
        self._access = access
        self._addresses = addresses
        self._data = data
        self._stack = stack
        self._namespaces = namespaces
        self._founders = list(addresses.values())[: settings.servers]

    async def host(self, name: str) -> Host:
        """Create a server or agent, with disk and clock if the settings ask for them."""
        data_dir = self._data / name
        server = name.startswith("n")
        environment: dict[str, str] = {}
        disk = await self._disk(name, data_dir) if server and self._settings.disk else None
        clock = None
        if server and self._settings.clock:
            clock = Clock(self._data / f"{name}-clock")
            self._stack.callback(clock.close)
            environment = clock.environment
        command = self._server(name, data_dir) if server else self._agent(name, data_dir)
        return ProcessHost(
            name,
            self._addresses[name],
            self._placed(name, command),
            data_dir=data_dir,
            log=self._settings.logs / f"{name}.log",
            environment=environment,
            disk=disk,
            clock=clock,
        )

    def program(self, program: layout.Program) -> Host:
        """Create a program on the host of an agent."""
        address, data = self._addresses[program.host], self._data / program.name
        raftreg = self._settings.command_prefix
        command = layout.command(program, address, str(data), raftreg)
        return ProcessHost(
            program.name,
            address,
            self._placed(program.host, command),
            port=program.port,
            data_dir=data,
            log=self._settings.logs / f"{program.name}.log",
            environment=None if self._access is None else self._access.environment(program.what),
        )

    def _placed(self, host: str, command: list[str]) -> list[str]:
        """Return the command line that runs a command on a host."""
        if self._namespaces:
            return [*network.prefix(host), *command]
        # A paused process reacts to no other signal.
        return die_with_parent.command(command, signal.SIGKILL)

    async def _disk(self, name: str, at: Path) -> DiskControl:
        log = self._settings.logs / f"{name}-disk.log"
        backing = self._data / f"{name}-disk"
        return await self._stack.enter_async_context(disk.mount(name, backing, at, log))

    def _server(self, name: str, data_dir: Path) -> list[str]:
        joins = [f"{address}:{RAFT_PORT}" for address in self._founders]
        command = [*self._common("server", name, data_dir, joins), *self._settings.server_flags]
        if self._addresses[name] in self._founders:
            command += ["--bootstrap-expect", str(self._settings.servers)]
        return command

    def _agent(self, name: str, data_dir: Path) -> list[str]:
        joins = [f"{address}:{HTTP_PORT}" for address in self._founders]
        return [*self._common("agent", name, data_dir, joins), *self._settings.agent_flags]

    def _common(self, kind: str, name: str, data_dir: Path, joins: list[str]) -> list[str]:
        address = self._addresses[name]
        return [
            *(*self._settings.command_prefix, kind, "--node", name),
            *("--data-dir", str(data_dir), "--bind", address, "--client", address),
            *(part for join in joins for part in ("--join", join)),
            *self._access_flags(kind, name),
        ]

    def _access_flags(self, kind: str, name: str) -> list[str]:
        if self._access is None:
            return []
        file = self._data / f"{name}.toml"
        self._access.write_settings(name, file, server=kind == "server")
        return ["--config", str(file)]


async def _end_all(hosts: list[Host]) -> None:
    """Send SIGKILL to all hosts, then wait for a limited time: a process with a frozen disk ends
    only with the disk.
    """
    for host in hosts:
        host.send(signal.SIGKILL)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_GONE_S):
            await asyncio.gather(*(_gone(host) for host in hosts))


async def _gone(host: Host) -> None:
    with contextlib.suppress(Busy):
        await host.kill()
