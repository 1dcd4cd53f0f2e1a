"""Runs commands in a sandbox, and checks that nothing of it is left afterwards."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from jepsen_like.environment import sandbox
from jepsen_like.environment.capabilities import capabilities
from tests.support.tools import unable
from tests.support.waiting import until

ENTER = (sys.executable, "-m", "tests.jepsen.in_sandbox.enter")
#: Why this machine permits no sandbox; None if it does.
REFUSED = capabilities().network
END_S = 40.0


def require_sandbox() -> None:
    """Skip the test if this machine permits no sandbox, after checking that there is a reason."""
    if REFUSED is not None:
        assert len(REFUSED.split()) > 3
        unable(REFUSED)


def run(*command: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a sandbox of its own."""
    return subprocess.run(
        [*ENTER, *command], capture_output=True, text=True, check=False, timeout=END_S
    )


class IdleHost:
    """A sandbox with a host, on which a process runs that only the kernel ends."""

    def __init__(self, folder: Path) -> None:
        self.token = f"idle-host-{os.getpid()}-{folder.name}"
        self.file = folder / "written"
        command = [*ENTER, sys.executable, "-m", "tests.jepsen.in_sandbox.idle_host", self.token]
        self.outer = subprocess.Popen([*command, str(self.file)], stdout=subprocess.PIPE, text=True)
        assert self.outer.stdout is not None
        _, namespaces, scratch = self.outer.stdout.readline().split()
        self.namespaces = set(namespaces.split(","))
        self.scratch = Path(scratch)

    def chain(self) -> list[psutil.Process]:
        """Return the processes of the sandbox: outer, unshare, init, and the command."""
        found = [psutil.Process(self.outer.pid)]
        while len(found) < 4:
            found.append(found[-1].children()[0])
        return found

    def left(self) -> list[str]:
        """Return everything that is left of the sandbox; empty after a clean end."""
        found = [f"process {p.pid}" for p in _living() if self.token in _words(p)]
        found += [f"namespace of {p.pid}" for p in _living() if _namespace(p) in self.namespaces]
        found += [f"mount {line}" for line in _mounts() if "/run/netns" in line and "tmpfs" in line]
        found += [f"name {name}" for name in _names() if name == "n1"]
        found += [f"device {d.name}" for d in Path("/sys/class/net").glob("lan0")]
        return found + ([f"folder {self.scratch}"] if self.scratch.exists() else [])

    def close(self) -> None:
        """End the sandbox, whatever the test did."""
        self.outer.kill()
        self.outer.wait()
        assert self.outer.stdout is not None
        self.outer.stdout.close()
        shutil.rmtree(self.scratch, ignore_errors=True)


def _living() -> Iterator[psutil.Process]:
    yield from psutil.process_iter()


def _words(process: psutil.Process) -> list[str]:
    with contextlib.suppress(psutil.Error):
        return process.cmdline()
    return []


def _namespace(process: psutil.Process) -> str:
    with contextlib.suppress(OSError):
        return str(Path(f"/proc/{process.pid}/ns/net").stat().st_ino)
    return ""


def _mounts() -> list[str]:
    return Path("/proc/self/mountinfo").read_text("utf-8").splitlines()


def _names() -> list[str]:
    folder = Path("/run/netns")
    return [path.name for path in folder.iterdir()] if folder.exists() else []


@pytest.fixture
def idle_host(tmp_path: Path) -> Iterator[IdleHost]:
    """Start a sandbox."""
    require_sandbox()
    with contextlib.closing(IdleHost(tmp_path)) as host:
        yield host


async def test_only_files_are_shared() -> None:
    """The sandbox has its own processes and names, and a network with only the loopback."""
    require_sandbox()
    script = "ps -e -o pid= | wc -l; ip -o link | wc -l; ip route; ls /run/netns; pwd; echo $HOME"
    result = run("sh", "-c", script)
    processes, links, folder, home = result.stdout.split()
    # init, the shell, and its pipeline.
    assert int(processes) <= 5
    assert (int(links), folder, home) == (1, str(Path.cwd()), os.environ.get("HOME", ""))
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.parametrize(
    ("script", "code"), [("exit 7", 7), ("kill -TERM $$", 143), ("kill -KILL $$", 137)]
)
async def test_the_exit_code_is_that_of_the_command(script: str, code: int) -> None:
    """For signal N it is 128 + N, as in shells."""
    require_sandbox()
    assert run("sh", "-c", script).returncode == code


async def test_an_unknown_command_is_reported() -> None:
    """The exit code is 127, and stderr names the command."""
    require_sandbox()
    result = run("/no/such/program")
    assert (result.returncode, result.stderr) == (
        127,
        "/no/such/program: No such file or directory\n",
    )


async def test_orphans_are_reaped_and_do_not_end_the_sandbox() -> None:
    """Only the end of the command ends the sandbox."""
    require_sandbox()
    script = "(sh -c 'exit 3' & ) ; while ps -e -o stat= | grep -q Z; do :; done; exit 5"
    assert run("sh", "-c", script).returncode == 5


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
async def test_a_signal_to_the_outside_ends_the_run_in_order(
    idle_host: IdleHost, number: signal.Signals
) -> None:
    """The command gets it once and can write its files. Then nothing is left."""
    idle_host.outer.send_signal(number)
    expected = signal.SIGINT if number == signal.SIGINT else signal.SIGTERM
    assert idle_host.outer.wait(END_S) == 128 + expected
    assert idle_host.file.read_text("utf-8") == "in order"
    assert idle_host.left() == []


@pytest.mark.parametrize("depth", [0, 1, 2, 3], ids=["outer", "unshare", "init", "command"])
async def test_a_kill_of_any_of_its_processes_leaves_nothing(
    idle_host: IdleHost, depth: int
) -> None:
    """After SIGKILL the kernel removes all processes, namespaces, mounts and devices."""
    assert any("process" in one for one in idle_host.left())
    assert any("namespace" in one for one in idle_host.left())
    idle_host.chain()[depth].send_signal(signal.SIGKILL)

    async def nothing() -> bool:
        left = idle_host.left()
        assert left == []
        return True

    await until("nothing is left", nothing, limit_s=END_S)
    assert idle_host.outer.wait(END_S) in {-signal.SIGKILL, 128 + signal.SIGKILL}


async def test_a_mark_of_another_sandbox_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process that only inherited the variable is not inside, and gets no scratch folder."""
    monkeypatch.setenv(sandbox.MARK, "net:[1]")
    monkeypatch.setenv(sandbox.SCRATCH, "/tmp")
    assert not sandbox.inside()
    assert sandbox.scratch() is None


async def test_other_users_than_root_get_a_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    """The reason is a sentence."""
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert "root" in (sandbox.why_not() or "")


async def test_a_missing_tool_is_named_with_its_package(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The reason says what to install."""
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "util-linux" in (sandbox.why_not() or "")


async def test_errors_of_the_kernel_are_reported(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The reason contains the output of the tool."""
    for name in ("unshare", "nsenter", "ip"):
        tool = tmp_path / name
        tool.write_text("#!/bin/sh\necho 'unshare failed: Operation not permitted' >&2; exit 1\n")
        tool.chmod(0o755)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert "Operation not permitted" in (sandbox.why_not() or "")
