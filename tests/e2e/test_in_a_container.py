"""Commands as process 1 of a container that has no init, and can write only to its volume."""

import asyncio
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest

from tests.support.tools import find, unable
from tests.support.waiting import LIMIT_S, eventually

RAFTREG = (sys.executable, "-m", "raftreg_cli.main")
#: Runs in the container's own mount and network namespaces, in the directory of its volume.
BOOT = """
{ip} link set lo up
mount --bind "$PWD" /mnt
for each in /tmp /var/tmp; do
  mount --rbind $each $each
  mount -o remount,bind,ro $each
done
mount -t tmpfs -o size={shm} tmpfs /dev/shm
cd /usr
mount -o remount,bind,ro /
unset TMPDIR
exec "$@"
"""
SERVER = ("server", "--bootstrap-expect", "1", "--data-dir", "/mnt/data")


class Container:
    """Runs raftreg with these arguments. `/mnt` is the volume, and `shm` the size of /dev/shm."""

    def __init__(self, stack: ExitStack, volume: Path, *words: str, shm: str = "64m") -> None:
        unshare = [find("unshare"), "--map-root-user", "--net", "--pid", "--kill-child"]
        if subprocess.run([*unshare, "--mount-proc", "true"], check=False).returncode:
            unable("namespaces are not permitted")
        boot = BOOT.format(ip=find("ip"), shm=shm)
        command = [*unshare, "--mount-proc", "sh", "-ec", boot, "sh", *RAFTREG, *words]
        self._outer = stack.enter_context(
            subprocess.Popen(command, cwd=volume, stdin=subprocess.PIPE)
        )
        stack.callback(self._outer.kill)

    def processes(self) -> list[psutil.Process]:
        """Return the container's processes, zombies included. Process 1 is the first."""
        assert self._outer.poll() is None, "the container has ended"
        return psutil.Process(self._outer.pid).children(recursive=True)

    async def succeeds(self, *words: str) -> bool:
        """Run a command of raftreg in the container's network."""
        enter = (find("nsenter"), f"-t{self._outer.pid}", "-U", "-n", "--preserve-credentials")
        done = await asyncio.to_thread(subprocess.run, [*enter, *RAFTREG, *words], check=False)
        return not done.returncode

    async def stop(self) -> int:
        """Send SIGTERM to process 1, and return the exit code."""
        self.processes()[0].send_signal(signal.SIGTERM)
        return await asyncio.to_thread(self._outer.wait, LIMIT_S)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Container]]:
    """Starts a container whose volume is `tmp_path`."""
    with ExitStack() as stack:
        yield lambda *words, **options: Container(stack, tmp_path, *words, **options)


async def test_orphans_are_reaped_and_temporary_files_have_a_place(start, tmp_path: Path) -> None:
    """`dev` needs a temporary directory. Each run of its check leaves an orphan."""
    (tmp_path / "services").mkdir()
    (tmp_path / "services/web.hcl").write_text("""service { name = "web" check {
        args = ["sh", "-c", "true & echo >> /mnt/runs"] interval = "1s" } }""")
    (tmp_path / "dev.hcl").write_text("enable_local_script_checks = true")
    container = start("dev", "--config", "/mnt/dev.hcl", "--config-dir", "/mnt/services")
    await eventually(lambda: container.processes() and (tmp_path / "runs").exists())
    await eventually(lambda: container.succeeds("health", "--fail"))
    assert container.processes()[0].name() == "init"
    await eventually(lambda: len(container.processes()) == 2)
    assert await container.stop() == 0


async def test_sigterm_ends_a_command_that_has_no_handler_yet(start) -> None:
    """The command waits for its standard input."""
    container = start("kv", "put", "key", "-")
    await eventually(lambda: [each.name() for each in container.processes()[:1]] == ["init"])
    assert await container.stop() == 128 + signal.SIGTERM


async def test_a_server_saves_and_restores_snapshots_that_outgrow_shm(start, tmp_path) -> None:
    container = start(*SERVER, shm="4k")
    file = str(tmp_path / "saved.snap")
    await eventually(lambda: container.processes() and (tmp_path / "data").exists())
    await eventually(lambda: container.succeeds("kv", "put", "k", "v"))
    assert await container.succeeds("snapshot", "save", file)
    assert await container.succeeds("snapshot", "restore", "--yes", file)
