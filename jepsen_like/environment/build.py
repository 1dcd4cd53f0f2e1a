"""Builds the environment of a run: hosts, network, disks, clocks, and a cluster that responds.

    async with build(Settings(servers=3, logs=folder)) as environment:
        leader = await environment.leader()

Inside a sandbox (`sandbox.enter`) every host has a network namespace. Elsewhere the hosts share the
loopback interface of this machine, and `environment.network` is None. Everything is removed at the
end.

With `client_rules` the hosts are set up by `raftreg init` and `raftreg join`, and otherwise by hand
(`jepsen_like.environment.setup`).
"""

import asyncio
import contextlib
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import aiohttp
import msgspec

from jepsen_like.client import TOKEN_HEADER
from jepsen_like.environment import disk, loopback, names, network, sandbox
from jepsen_like.environment.access import AccessControl
from jepsen_like.environment.api import (
    CLONE,
    EAST,
    EAST_AGENT,
    DiskControl,
    Environment,
    Host,
    Need,
    Network,
)
from jepsen_like.environment.clock import Clock
from jepsen_like.environment.hosts import Busy, ProcessHost
from jepsen_like.environment.setup import RAFTREG, ByHand, ByInvitation, Identity, NotReady, Site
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
_FIRST_EAST: Final = 241
_CLONE: Final = 250
#: The clients of the harness call sidecars, and clusters by hand, from another host.
_OPEN: Final = {"RAFTREG_ACL_OPEN": "true"}


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Number and kinds of the hosts to build.

    Attributes:
        logs: Folder for the logs of all processes; it is created.
        servers, spares, agents: Number of hosts. Spares are set up but not started.
        disk: Mount a simulated disk under the data of every server and spare.
        clock: Give every server and spare a clock of its own.
        mesh: Run the programs of `jepsen_like.mesh.layout` on the agents' hosts.
        east: Add a second cluster of the servers `EAST` and `EAST_AGENT`, with the same tokens.
            The mesh's instance runs there, and its callers in the first cluster.
        client_rules: Rights of the clients; None: an open cluster, without TLS and backups.
        loopback: Use no namespaces, even inside a sandbox.
        seed: Random seed of the network.
        command_prefix: Command that runs raftreg; "server", "agent" or "proxy" and flags follow.
        server_flags, agent_flags: Additional flags.
        data_root: Parent folder of the data; None: the sandbox's or the system's temporary folder.
        ready_s: Time limit for each step of the start of the cluster, in seconds.
    """

    logs: Path
    servers: int = 3
    spares: int = 0
    agents: int = 0
    disk: bool = False
    clock: bool = False
    mesh: bool = False
    east: bool = False
    client_rules: str | None = None
    loopback: bool = False
    seed: int = 0
    command_prefix: tuple[str, ...] = RAFTREG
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
        self.east: Environment | None = None
        self._builder = builder
        self._own_names: dict[str, str] = {}
        self._session = session
        self._access = access

    @property
    def hosts(self) -> list[Host]:
        """All hosts and programs."""
        east = [*self.east.servers, *self.east.agents, *self.east.programs] if self.east else []
        return [*self.servers, *self.spares, *self.agents, *self.programs, *east]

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
            host = self.host(name)
            former, host.address = host.address, address
            if (setup := self._builder.by_invitation) is not None:
                setup.move(_identity(host), former)

    async def set_up_anew(self, host: Host) -> None:
        """Let a server join again; see `api.Environment.set_up_anew`. Raises `NotReady`."""
        if (setup := self._builder.by_invitation) is not None:
            await setup.join(_identity(host))

    async def recover(self, host: Host) -> None:
        """Make a stopped server a cluster of one. Raises `NotReady`."""
        await ByInvitation(self._builder.site).recover(_identity(host))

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
        if (setup := self._builder.by_invitation) is not None:
            identity = Identity(name, host.name, CLONE, clone.address)
            if name == host.name:
                setup.copy(_identity(host), identity)
            else:
                await setup.join(identity)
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

    async def ask(
        self, host: Host, path: str, method: str = "GET", body: Any = None, *, token: str = ""
    ) -> Any:
        """Send one HTTP request of the nemesis to a host, by default with the operator's token.

        Returns:
            The decoded JSON, whatever the status; {"status": …, "text": …} if it is not JSON; None
            without a response within two seconds.
        """
        url = f"http://{host.address}:{host.port}{path}"
        data = None if body is None else msgspec.json.encode(body)
        headers = {TOKEN_HEADER: token} if token else None
        try:
            async with self._session.request(method, url, data=data, headers=headers) as response:
                answer = await response.content.read(_BODY_BYTES_MAX)
        except aiohttp.ClientError, OSError, TimeoutError:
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
        if self._builder.records is not None:
            self.publish(self.servers)
        if self._access is not None:
            await self._found(self._access, timeout_s)
        await self._start(self.servers, timeout_s)
        async with _limited("not all servers got a vote", timeout_s):
            while not await self._all_vote():  # noqa: ASYNC110  # the state of another process
                await asyncio.sleep(_POLL_S)
        await self._start(self.agents, timeout_s)
        for program in self.programs:
            await program.start()

    async def _found(self, access: AccessControl, timeout_s: float) -> None:
        """Start the first server, and let all other hosts join. Raises `NotReady`."""
        setup, server = self._builder.by_invitation, self.servers[0]
        assert setup is not None
        first, *others = (_identity(host) for host in (*self.servers, *self.spares, *self.agents))
        async with _limited("`raftreg init` did not end", timeout_s):
            token = await setup.init(first)
        await self._start([server], timeout_s, token)
        async with _limited("the hosts did not join", timeout_s):
            await access.create(partial(self.ask, server, token=token))
            await _together(setup.invite(first, role) for role in {each.role for each in others})
            await _together(setup.join(each) for each in others)

    async def _all_vote(self) -> bool:
        known = await self.ask(self.servers[0], "/v1/operator/raft/configuration")
        members = known.get("Servers", []) if isinstance(known, dict) else []
        return len([member for member in members if member["Voter"]]) == len(self.servers)

    async def _start(self, hosts: list[Host], timeout_s: float, token: str = "") -> None:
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
                    missing = await self._not_ready(missing, token)
                    if not missing:
                        return
                    await asyncio.sleep(_POLL_S)
        which = ", ".join(f"{host.name} (state {host.state()}, see {host.log})" for host in missing)
        raise NotReady(f"no answer within {timeout_s:g} s from {which}")

    async def _not_ready(self, hosts: list[Host], token: str) -> list[Host]:
        """Return the hosts that do not answer a linearizable read; see `_start` for the error."""
        ended = [host for host in hosts if host.pid is None]
        if ended:
            said = _last_line(ended[0].log)
            raise NotReady(f"{ended[0].name} ended at once: {said} (see {ended[0].log})")
        # A linearizable read succeeds only if the host knows a leader with a majority.
        answers = await asyncio.gather(
            *(self.ask(host, "/v1/kv/jepsen/ready?keys&consistent", token=token) for host in hosts)
        )
        return [
            host
            for host, answer in zip(hosts, answers, strict=True)
            if not (isinstance(answer, list) or _is_absent(answer))
        ]


def _identity(host: Host) -> Identity:
    return Identity(host.name, host.name, host.name, host.address)


@contextlib.asynccontextmanager
async def _limited(otherwise: str, timeout_s: float) -> AsyncIterator[None]:
    """Limit the time of a block. Raises `NotReady` with the text `otherwise` and the limit."""
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError:
        raise NotReady(f"{otherwise} within {timeout_s:g} s") from None


async def _together(steps: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run steps at the same time. The first `NotReady` cancels the others, and is raised."""
    try:
        async with asyncio.TaskGroup() as tasks:
            for step in steps:
                tasks.create_task(step)
    except* NotReady as errors:
        raise errors.exceptions[0] from None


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
        if isinstance(environment.east, LocalEnvironment):
            await environment.east.start(settings.ready_s)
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
    access = None if rules is None else AccessControl(rules)
    builder = _HostBuilder(settings, named, data, stack, access, switch)
    hosts = {
        name: await builder.host(name) for name in named if name not in (CLONE, *addresses.east)
    }
    far = _HostBuilder(settings, named, data, stack, access, switch, is_east=True)
    hosts |= {name: await far.host(name) for name in addresses.east}
    beside = layout.programs(addresses.agents) if settings.mesh else []
    remote = []
    if settings.east:
        beside = layout.calling_programs(addresses.agents)
        remote = [far.program(each) for each in layout.called_programs([EAST_AGENT])]
    programs = [builder.program(each) for each in beside]
    stack.push_async_callback(_end_all, [*hosts.values(), *programs, *remote])
    session = aiohttp.ClientSession(
        timeout=aiohttp.ClientTimeout(total=_ASK_S),
        connector=aiohttp.TCPConnector(force_close=True),
        headers={} if access is None else {TOKEN_HEADER: access.operator},
    )
    await stack.enter_async_context(session)

    def named_hosts(wanted: Iterable[str]) -> list[Host]:
        return [hosts[name] for name in wanted]

    made = LocalEnvironment(
        named_hosts(addresses.servers),
        named_hosts(addresses.spares),
        named_hosts(addresses.agents),
        programs,
        builder,
        session,
        access,
    )
    if settings.east:
        agents = [hosts[EAST_AGENT]]
        made.east = LocalEnvironment(named_hosts(EAST), [], agents, remote, far, session, access)
    return made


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
        self.east = (*EAST, EAST_AGENT) if settings.east else ()

    def named(self, address_of: Callable[[int], str]) -> dict[str, str]:
        """Return the addresses by name; that of the machine for clones is the last."""
        kinds = {1: self.servers, _FIRST_SPARE: self.spares, _FIRST_AGENT: self.agents}
        return {
            name: address_of(number)
            for first, kind in (*kinds.items(), (_FIRST_EAST, self.east), (_CLONE, [CLONE]))
            for number, name in enumerate(kind, first)
        }


class _HostBuilder:
    """Creates the hosts of an environment.

    Attributes:
        switch, records: The network, and the names that it resolves; None on loopback.
            East has no names.
        by_invitation: Sets the hosts up; None if they are set up by hand.
    """

    def __init__(
        self,
        settings: Settings,
        addresses: Mapping[str, str],
        data: Path,
        stack: contextlib.AsyncExitStack,
        access: AccessControl | None,
        switch: network.SwitchedNetwork | None,
        *,
        is_east: bool = False,
    ) -> None:
        self._settings = settings
        self._access = access
        self._addresses = addresses
        self._data = data
        self._stack = stack
        servers = dict(list(addresses.items())[: settings.servers])
        if is_east:
            servers = {name: address for name, address in addresses.items() if name in EAST}
        self.site = Site(data, servers, switch is not None and not is_east, self._placed)
        self.by_invitation = None if access is None else ByInvitation(self.site)
        self.switch = switch
        self.records = None
        if self.site.has_names:
            self.records = stack.enter_context(names.mounted(data / "hosts"))

    async def host(self, name: str) -> Host:
        """Create a server or agent, with disk and clock if the settings ask for them."""
        data_dir = self.site.data_dir(name)
        server = name.startswith("n")
        environment = self._environment()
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
            data_dir=self.site.data_dir(CLONE),
            log=self._settings.logs / f"{CLONE}.log",
            environment=self._environment(),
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
            environment={
                **_OPEN,
                **(self._access.environment(program.what) if self._access else {}),
            },
        )

    def _environment(self) -> dict[str, str]:
        """Return the variables of a server or agent. Without access control, it must be open."""
        return names.ENVIRONMENT | ({} if self._access else _OPEN)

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
        """Return the command line of a server or agent; `Identity` explains the arguments."""
        settings, identity = self._settings, Identity(name, like, machine, address)
        arguments = (self.by_invitation or ByHand(self.site)).arguments(identity)
        flags = settings.server_flags if identity.role == "server" else settings.agent_flags
        return self._placed(machine, [*settings.command_prefix, *arguments, *flags])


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
