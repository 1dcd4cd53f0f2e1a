"""Builds the environment of a run: hosts, network, disks, clocks, and a cluster that responds.

    async with build(Settings(servers=3, logs=folder)) as environment:
        leader = await environment.leader()

Inside a sandbox (`sandbox.enter`) every host has a network namespace. Elsewhere the hosts share the
loopback interface of this machine, and `environment.network` is None. Everything is removed at the
end.

The set-up is the hardest one that users have. Every host has two addresses, and listens on both by
a list or by 0.0.0.0. Servers join by one name for all of them. An agent is given that name, or a
single server, and has to find its own address. On loopback there are no names and no 0.0.0.0, and
agents are told their address.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import aiohttp
import msgspec

from jepsen_like.client import TOKEN_HEADER
from jepsen_like.environment import disk, loopback, names, network, sandbox
from jepsen_like.environment.access import AccessControl
from jepsen_like.environment.api import CLONE, DiskControl, Host, Need, Network
from jepsen_like.environment.clock import Clock
from jepsen_like.environment.hosts import Busy, ProcessHost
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
_CLONE: Final = 250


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
        builder: Has the network, and creates clones.
        session: Sends the nemesis's own requests.
        access: Access control of the cluster; None if it is off.
    """

    def __init__(
        self,
        servers: list[Host],
        spares: list[Host],
        agents: list[Host],
        programs: list[Host],
        builder: _HostBuilder,
        session: aiohttp.ClientSession,
        access: AccessControl | None = None,
    ) -> None:
        self.servers = servers
        self.spares = spares
        self.agents = agents
        self.programs = programs
        self.network: Network | None = builder.switch
        self._builder = builder
        self._own_names: dict[str, str] = {}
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

    async def move(self, addresses: Mapping[str, str]) -> None:
        """Give stopped servers other addresses, by name. DNS stays as it is."""
        assert self._builder.switch is not None
        await self._builder.switch.assign(addresses)
        for name, address in addresses.items():
            self.host(name).address = address

    def publish(self, listed: Sequence[Host], *, own_names: bool = True) -> None:
        """Bring DNS up to date; see `api.Environment.publish`."""
        assert self._builder.records is not None
        if own_names:
            self._own_names = {names.of(host.name): host.address for host in self.servers}
        shared = [(names.SERVERS, host.address) for host in listed]
        self._builder.records.replace([*shared, *self._own_names.items()])

    async def clone(self, host: Host, name: str) -> Host:
        """Copy a server or agent; see `api.Environment.clone`."""
        clone = self._builder.clone(host.name, name)
        await clone.wipe()
        host.send(signal.SIGSTOP)
        try:
            await asyncio.to_thread(
                shutil.copytree, host.data_dir, clone.data_dir, dirs_exist_ok=True
            )
        finally:
            host.send(signal.SIGCONT)
        return clone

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
        if self.network is not None:
            self.publish(self.servers)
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
        which = ", ".join(f"{host.name} (state {host.state()}, see {host.log})" for host in missing)
        raise NotReady(f"no answer within {timeout_s:g} s from {which}")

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
    switch: network.SwitchedNetwork | None = None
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
    builder = _HostBuilder(settings, named, data, stack, access, switch)
    hosts = {name: await builder.host(name) for name in named if name != CLONE}
    beside = layout.programs(addresses.agents) if settings.mesh else []
    programs = [builder.program(each) for each in beside]
    stack.push_async_callback(_end_all, [*hosts.values(), *programs])
    session = aiohttp.ClientSession(
        timeout=aiohttp.ClientTimeout(total=_ASK_S),
        connector=aiohttp.TCPConnector(force_close=True),
        headers={} if access is None else {TOKEN_HEADER: access.operator},
    )
    await stack.enter_async_context(session)

    def named_hosts(wanted: Iterable[str]) -> list[Host]:
        return [hosts[name] for name in wanted]

    return LocalEnvironment(
        named_hosts(addresses.servers),
        named_hosts(addresses.spares),
        named_hosts(addresses.agents),
        programs,
        builder,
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
        """Return the addresses by name; that of the machine for clones is the last."""
        kinds = {1: self.servers, _FIRST_SPARE: self.spares, _FIRST_AGENT: self.agents}
        return {
            name: address_of(number)
            for first, kind in (*kinds.items(), (_CLONE, [CLONE]))
            for number, name in enumerate(kind, first)
        }


class _HostBuilder:
    """Creates the hosts of an environment.

    Attributes:
        switch, records: The network, and the names that it resolves; None on loopback.
    """

    def __init__(
        self,
        settings: Settings,
        addresses: Mapping[str, str],
        data: Path,
        stack: contextlib.AsyncExitStack,
        access: AccessControl | None,
        switch: network.SwitchedNetwork | None,
    ) -> None:
        self._settings = settings
        self._access = access
        self._addresses = addresses
        self._data = data
        self._stack = stack
        self._founders = list(addresses)[: settings.servers]
        self.switch = switch
        self.records = None
        if switch is not None:
            self.records = stack.enter_context(names.mounted(data / "hosts"))

    async def host(self, name: str) -> Host:
        """Create a server or agent, with disk and clock if the settings ask for them."""
        data_dir = self._data / name
        server = name.startswith("n")
        environment = dict(names.ENVIRONMENT)
        disk = await self._disk(name, data_dir) if server and self._settings.disk else None
        clock = None
        if server and self._settings.clock:
            clock = Clock(self._data / f"{name}-clock")
            self._stack.callback(clock.close)
            environment |= clock.environment
        return ProcessHost(
            name,
            self._addresses[name],
            partial(self._command, name, name, name),
            data_dir=data_dir,
            log=self._settings.logs / f"{name}.log",
            environment=environment,
            disk=disk,
            clock=clock,
        )

    def clone(self, original: str, name: str) -> Host:
        """Create a process like that of another host on the machine for clones, as node `name`."""
        clone = ProcessHost(
            name,
            self._addresses[CLONE],
            partial(self._command, original, CLONE, name),
            data_dir=self._data / CLONE,
            log=self._settings.logs / f"{CLONE}.log",
            environment=names.ENVIRONMENT,
        )
        self._stack.push_async_callback(_end_all, [clone])
        return clone

    def program(self, program: layout.Program) -> Host:
        """Create a program on the host of an agent."""
        address, data = self._addresses[program.host], self._data / program.name
        raftreg = self._settings.command_prefix
        command = layout.command(program, address, str(data), raftreg)
        return ProcessHost(
            program.name,
            address,
            lambda _: self._placed(program.host, command),
            port=program.port,
            data_dir=data,
            log=self._settings.logs / f"{program.name}.log",
            environment=None if self._access is None else self._access.environment(program.what),
        )

    def _placed(self, host: str, command: list[str]) -> list[str]:
        """Return the command line that runs a command on a host."""
        if self.switch is not None:
            return [*network.prefix(host), *command]
        # A paused process reacts to no other signal.
        return die_with_parent.command(command, signal.SIGKILL)

    async def _disk(self, name: str, at: Path) -> DiskControl:
        log = self._settings.logs / f"{name}-disk.log"
        backing = self._data / f"{name}-disk"
        return await self._stack.enter_async_context(disk.mount(name, backing, at, log))

    def _command(self, like: str, machine: str, name: str, address: str) -> list[str]:
        """Return the command line of a server or agent.

        Args:
            like: The host whose settings it has.
            machine: The host that runs it, and has its data directory.
            name: Its node name.
            address: First address of the machine.
        """
        settings, number = self._settings, int(like[1:])
        kind = "server" if like.startswith("n") else "agent"
        client = f"{address},{network.second_address(address)}"
        if self.switch is not None and number % 2:
            client = "0.0.0.0"
        joins = self._server_joins() if kind == "server" else [self._agent_join(number)]
        command = [
            *(*settings.command_prefix, kind, "--node", name),
            *("--data-dir", str(self._data / machine), "--client", client),
            *(("--bind", address) if kind == "server" or self.switch is None else ()),
            *(part for join in joins for part in ("--join", join)),
            *self._access_flags(kind, name),
            *(settings.server_flags if kind == "server" else settings.agent_flags),
        ]
        if like in self._founders:
            command += ["--bootstrap-expect", str(settings.servers)]
        return self._placed(machine, command)

    def _server_joins(self) -> list[str]:
        if self.switch is not None:
            return [names.SERVERS]
        return [self._addresses[name] for name in self._founders]

    def _agent_join(self, number: int) -> str:
        """Return one server for an agent with an odd number, else the name of all if it exists."""
        server = self._founders[(number - 1) % len(self._founders)]
        if self.switch is None:
            return self._addresses[server]
        return names.of(server) if number % 2 else names.SERVERS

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
