"""Several hosts on this machine, each with an address, a name, a disk and a real systemd.

`network.sh` and `boot.sh` make the namespaces. A host has the system's programs, but neither the
checkout nor raftreg. Commands run as the user `reader`, who may use sudo. The logs of a host are in
a folder that begins with its name.
"""

import asyncio
import re
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import psutil

from tests.support.tools import find, unable
from tests.support.waiting import until

_HERE = Path(__file__).parent
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
_NAMESPACES = ("--pid", "--mount", "--net", "--uts", "--ipc")
_AS_READER = ("setpriv", "--reuid=reader", "--regid=reader", "--init-groups", "--reset-env")
_COMMAND_LIMIT_S = 240.0


@dataclass(frozen=True)
class Result:
    """Exit code of a command, and all that it printed."""

    code: int
    output: str

    @property
    def remedy(self) -> str:
        """The first command with sudo that the output advises."""
        found = re.search(r"`(sudo [^`]+)`", self.output)
        assert found, self.output
        return found[1]


class Host:
    """A host of a rig. Its disk outlasts `power_off`."""

    def __init__(self, rig: Rig, name: str) -> None:
        self._rig = rig
        self.name = name
        self.address = ""
        self.logs = Path(tempfile.mkdtemp(prefix=f"{name}.", dir=rig.directory))

    async def boot(self, address: str = "") -> None:
        """Start systemd, which starts the enabled units; without an address, at the last one."""
        rig = self._rig
        self.address = address or self.address
        self.logs.chmod(0o755)
        with (self.logs / "boot.log").open("w") as log:
            self._process = await _start(
                *rig.enter, "unshare", *_NAMESPACES, "--fork", "--kill-child",
                *("bash", _HERE / "boot.sh", self.name, self.address, self.logs, rig.group),
                sysconfig.get_path("purelib"), sys.base_prefix,
                stdout=log,
            )  # fmt: skip
        rig.booted.append(self._process)

        async def listens() -> bool:
            assert self._process.returncode is None, (self.logs / "boot.log").read_text()
            self._init = _descendant(self._process.pid, 2)
            return self._init.name() == "systemd" and self.path("/run/systemd/private").exists()

        await until(f"systemd of {self.name}", listens)

    async def power_off(self) -> None:
        """Pull the network cable, so that no peer is told, and kill all processes."""
        await self.run("sudo ip link delete eth0")
        self._init.kill()
        await self._process.wait()

    def path(self, path: str) -> Path:
        """Return the path by which the tests reach a file of the running host."""
        return Path(f"/proc/{self._init.pid}/root{path}")

    @property
    def home(self) -> Path:
        """The home directory of the reader."""
        return self.path("/home") / "reader"

    async def start(self, command: str, **streams: object) -> asyncio.subprocess.Process:
        """Start a command in a login shell of the reader."""
        enter = ("nsenter", f"--target={self._init.pid}", *_NAMESPACES, "--cgroup")
        shell = ("bash", "--login", "-o", "pipefail", "-c", f"cd; {command}")
        process = await _start(*enter, *_AS_READER, *shell, **streams)
        self._rig.booted.append(process)
        return process

    async def attempt(self, command: str) -> Result:
        """Run a command that may fail."""
        process = await self.start(command, stdout=subprocess.PIPE)
        async with asyncio.timeout(_COMMAND_LIMIT_S):
            output, _ = await process.communicate()
        result = Result(await process.wait(), output.decode())
        with (self._rig.directory / "transcript.log").open("a") as transcript:
            transcript.write(f"{self.name}$ {command}\n{result.output}[{result.code}]\n")
        return result

    async def run(self, command: str) -> str:
        """Run a command, assert that it succeeds, and return what it printed."""
        result = await self.attempt(command)
        assert result.code == 0, f"{self.name}$ {command}\n{result.output}exit code {result.code}"
        return result.output

    async def until(self, command: str, text: str = "") -> str:
        """Repeat a command until it succeeds with a text in its output; return the output."""

        async def succeeds() -> tuple[str]:
            output = await self.run(command)
            assert text in output, output
            return (output,)  # true also if it is empty

        return (await until(f"{self.name}$ {command}", succeeds, limit_s=90, poll_s=0.5))[0]


class Rig:
    """Hosts in the network 10.0.0.0/24.

    Attributes:
        shared: A folder that all hosts can read, as /srv/shared.
    """

    def __init__(self, directory: Path, init_pid: int, group: str) -> None:
        self.directory = directory
        self.shared = directory / "shared"
        self.shared.mkdir()
        self.enter = ("nsenter", f"--target={init_pid}", "--pid", "--mount", "--net")
        self.group = group
        self.booted: list[asyncio.subprocess.Process] = []


@asynccontextmanager
async def rig(directory: Path) -> AsyncIterator[Rig]:
    """Open a network without hosts. At the end, or if this process dies, all hosts end."""
    find("unshare"), find("nsenter"), find("setpriv"), find("ip"), find("sudo")
    find("systemd-analyze"), find("curl"), find("dig"), find("openssl")
    network = await _start(
        "bash", _HERE / "network.sh", directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    opened = None
    try:
        said = (await network.stdout.readline()).decode().strip()
        if not said.startswith("ready "):
            unable(f"hosts need root, namespaces and control groups of version 2 ({said})")
        opened = Rig(directory, _descendant(network.pid, 2).pid, said.removeprefix("ready "))
        yield opened
    finally:
        await network.communicate(b"\n")
        for process in opened.booted if opened else ():
            await process.wait()


async def _start(*command: str | Path, **streams: object) -> asyncio.subprocess.Process:
    options = {
        "stdin": subprocess.DEVNULL,
        "stdout": subprocess.DEVNULL,
        "stderr": subprocess.STDOUT,
    } | streams
    return await asyncio.create_subprocess_exec(
        *command, env={"PATH": _PATH}, start_new_session=True, umask=0o022, **options
    )


def _descendant(pid: int, generations: int) -> psutil.Process:
    """Return the only child of a process, or its only child, and so on."""
    process = psutil.Process(pid)
    for _ in range(generations):
        children = process.children()
        assert children, f"process {process.pid} has no child yet"
        process = children[0]
    return process
