"""The two ways to set hosts up: by `raftreg init`, `invite` and `join`, or by hand with flags.

Both are as hard as users have it. Every host has two addresses, and listens on both by a list or by
0.0.0.0. Servers join by one name for all of them. An agent is given that name, or a single server.
Agents have to find their own address, and so has every other invited server. On loopback there are
no names and no 0.0.0.0, and all hosts are told their address.
"""

import asyncio
import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from jepsen_like.environment import names
from jepsen_like.environment.hosts import clean_environment
from jepsen_like.environment.network import second_address

RAFTREG: Final = (sys.executable, "-m", "raftreg_cli.main")
#: Short enough that faults meet the writing of backups.
BACKUP_INTERVAL_S: Final = 5.0
_HTTPS_PORT: Final = 8501
_EXIT_CONFLICT: Final = 5
_NAME_FREE_S_MAX: Final = 30.0


class NotReady(Exception):
    """The cluster did not start, or a host was not set up; the text names hosts and logs."""


@dataclass(frozen=True)
class Identity:
    """The settings of a process that depend on its host.

    Attributes:
        name: Its node name.
        like: The host whose role and number it has; another one than `name` for a renamed clone.
        machine: The host that runs it, and has its files.
        address: First address of the machine.
    """

    name: str
    like: str
    machine: str
    address: str

    @property
    def role(self) -> str:
        """The command of its process: "server" or "agent"."""
        return "agent" if self.like.startswith("a") else "server"

    @property
    def number(self) -> int:
        """Its number among the hosts of its role, from 1."""
        return int(self.like[1:])


@dataclass(frozen=True)
class Site:
    """The machines of a cluster.

    Attributes:
        folder: Has a directory for each machine.
        servers: First addresses of the servers that form the cluster, by name.
        has_names: The hosts have networks of their own, and the names of `names`.
        placed: Returns the command line that runs a command on a machine.
    """

    folder: Path
    servers: Mapping[str, str]
    has_names: bool
    placed: Callable[[str, list[str]], list[str]]

    def directory(self, machine: str) -> Path:
        """Return the directory with the settings, tokens and CAs of a machine."""
        return self.folder / machine

    def data_dir(self, machine: str) -> Path:
        """Return the data directory of a machine."""
        return self.directory(machine) / "data"

    def all_servers(self) -> list[str]:
        """Return the name of all servers; on loopback their addresses."""
        return [names.SERVERS] if self.has_names else list(self.servers.values())

    def joins(self, identity: Identity) -> list[str]:
        """Return where a host looks for the servers."""
        one = list(self.servers)[(identity.number - 1) % len(self.servers)]
        if identity.role == "server" or not identity.number % 2:
            return self.all_servers()
        return [names.of(one) if self.has_names else self.servers[one]]

    def addresses(self, identity: Identity) -> dict[str, str]:
        """Return the settings `client` and, unless the host has to find its address, `bind`."""
        address = identity.address
        if self.has_names and identity.number % 2:
            return {"client": "0.0.0.0"}
        listed = {"client": f"{address},{second_address(address)}"}
        return listed if self.has_names and identity.role == "agent" else listed | {"bind": address}


class ByHand:
    """Sets up an open cluster by flags alone, with `--bootstrap-expect`. No file is needed.

    Args:
        site: The machines.
    """

    def __init__(self, site: Site) -> None:
        self._site = site

    def arguments(self, identity: Identity) -> list[str]:
        """Return the arguments of raftreg that run a host."""
        site = self._site
        addresses = site.addresses(identity)
        if identity.role == "server":  # without a key or certificates, Raft stays on loopback
            addresses["bind"] = identity.address
        flags = [
            ("node", identity.name),
            ("data-dir", str(site.data_dir(identity.machine))),
            *addresses.items(),
            *(("join", join) for join in site.joins(identity)),
        ]
        if identity.like in site.servers:
            flags.append(("bootstrap-expect", str(len(site.servers))))
        return [identity.role, *(part for name, value in flags for part in (f"--{name}", value))]


class ByInvitation:
    """Sets hosts up by `raftreg init`, `invite` and `join`, and runs them from the written files.

    The invitations stay in memory: no log and no command line has one.

    Args:
        site: The machines.
    """

    def __init__(self, site: Site) -> None:
        self._site = site
        self._invitations: dict[str, str] = {}

    def arguments(self, identity: Identity) -> list[str]:
        """Return the arguments of raftreg that run a host."""
        return [identity.role, "--config", str(self._settings_file(identity))]

    async def init(self, identity: Identity) -> str:
        """Set up the first server; return its management token. Raises `NotReady`."""
        _output(identity, await self._raftreg(identity, "init", *self._options(identity)))
        return (self._site.directory(identity.machine) / "management-token").read_text().strip()

    async def invite(self, server: Identity, role: str) -> None:
        """Create the invitation for all hosts of a role, on a server. Raises `NotReady`."""
        options = ["--server" if role == "server" else "--may-replace"]  # each clone has one name
        options += [f"--address={each}" for each in self._site.all_servers()]
        done = await self._raftreg(server, "invite", "--uses=any", "--ttl=never", *options)
        self._invitations[role] = _output(server, done)

    async def join(self, identity: Identity) -> None:
        """Set up a host anew, without starting it. Its data directory must be empty.

        Raises:
            NotReady: It was refused; if its name is taken, after `_NAME_FREE_S_MAX`.
        """
        await asyncio.to_thread(_remove_files, self._site.directory(identity.machine))
        loop = asyncio.get_running_loop()
        end_s = loop.time() + _NAME_FREE_S_MAX
        arguments = ("join", "-", *self._options(identity))
        while True:  # the name of a host that it replaces is taken until that lease has ended
            done = await self._raftreg(identity, *arguments, stdin=self._invitations[identity.role])
            if done.returncode != _EXIT_CONFLICT or loop.time() > end_s:
                _output(identity, done)
                return

    async def recover(self, identity: Identity) -> None:
        """Make a stopped server a cluster of one, also one without settings. Raises `NotReady`."""
        options = ["--yes"]
        if not self._settings_file(identity).exists():
            options.append(f"--data-dir={self._site.data_dir(identity.machine)}")
        _output(identity, await self._raftreg(identity, "operator", "recover", *options))

    def copy(self, original: Identity, clone: Identity) -> None:
        """Give a clone the settings, tokens and CAs of its original, at its own address."""
        source, target = (self._site.directory(each.machine) for each in (original, clone))
        _remove_files(target)
        shutil.copytree(source, target, ignore=shutil.ignore_patterns("data"), dirs_exist_ok=True)
        file = self._settings_file(clone)
        file.write_text(file.read_text("utf-8").replace(str(source), str(target)), "utf-8")
        self.move(clone, original.address)

    def move(self, identity: Identity, former: str) -> None:
        """Put the present addresses of a host into its settings, in place of the former ones."""
        file = self._settings_file(identity)
        lines = file.read_text("utf-8").splitlines(keepends=True)
        for at, line in enumerate(lines):
            if line.startswith(("bind", "client", "https_listen")):
                first = line.replace(former, identity.address)
                lines[at] = first.replace(second_address(former), second_address(identity.address))
        file.write_text("".join(lines), "utf-8")

    def _settings_file(self, identity: Identity) -> Path:
        return self._site.directory(identity.machine) / f"{identity.role}.toml"

    def _options(self, identity: Identity) -> Iterator[str]:
        """Yield the options of `init` and `join` for a host."""
        site = self._site
        yield from (f"--dir={site.directory(identity.machine)}", f"--node={identity.name}")
        for name, value in site.addresses(identity).items():
            yield f"--bind={value}" if name == "bind" else f"--set={name}={value}"
        joins = site.joins(identity)
        if identity.role == "server":
            yield f"--set=join={json.dumps(joins)}"
            yield f"--set=backup.interval_s={BACKUP_INTERVAL_S}"
        elif joins != site.all_servers():  # the invitation names all of them
            yield f"--set=join={json.dumps([f'{join}:{_HTTPS_PORT}' for join in joins])}"

    async def _raftreg(
        self, identity: Identity, *arguments: str, stdin: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on the machine of a host. It is killed if the caller is cancelled."""
        directory = self._site.directory(identity.machine)
        process = await asyncio.create_subprocess_exec(
            *self._site.placed(identity.machine, [*RAFTREG, *arguments]),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
            env=clean_environment() | names.ENVIRONMENT | {"RAFTREG_DIR": str(directory)},
        )
        try:
            output, errors = await process.communicate(stdin.encode())
        finally:
            if process.returncode is None:
                process.kill()
            code = await process.wait()
        return subprocess.CompletedProcess(arguments, code, output.decode(), errors.decode())


def _output(identity: Identity, done: subprocess.CompletedProcess[str]) -> str:
    """Return the stdout of a command. Raises `NotReady` with its stderr if it has failed."""
    if done.returncode:
        raise NotReady(f"`raftreg {done.args[0]}` failed on {identity.name}: {done.stderr.strip()}")
    return done.stdout.strip()


def _remove_files(directory: Path) -> None:
    """Remove the files in a directory. Its directories stay: a disk may be mounted there."""
    for path in directory.glob("*"):
        if path.is_file():
            path.unlink()
