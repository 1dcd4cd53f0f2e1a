"""Sandbox for a run: own processes, mounts, network and host name, which the kernel removes.

`enter` runs the same command line again as a chain of three processes:

    this process -- unshare(1) -- `init`, process 1 of the sandbox -- the command itself

The sandbox ends when `init` ends. `init` ends when the command does, or when its control connection
to this process closes; `unshare --kill-child` ends it when unshare(1) is killed. So when any of the
three dies, the kernel ends every process of the sandbox, and with the last one the namespaces,
their mounts and devices (pid_namespaces(7), network_namespaces(7)).

Signals: this process forwards SIGINT, SIGTERM and SIGHUP (as SIGTERM) through the control
connection, each as one byte. The chain has a process group of its own, so that Ctrl-C in a terminal
arrives once. The exit code comes back through the same connection, because that of unshare(1) is
ambiguous.
"""

import contextlib
import os
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from types import FrameType
from typing import Final

MARK: Final = "JEPSEN_LIKE_WORLD"  #: network namespace of the sandbox
SCRATCH: Final = "JEPSEN_LIKE_SCRATCH"  #: data folder, removed after the sandbox has ended
_NOT_FOUND: Final = 127
_KILLED: Final = 128 + signal.SIGKILL
_UNSHARE: Final = (
    *("unshare", "--pid", "--fork", "--mount-proc", "--net", "--mount", "--uts"),
    "--kill-child",
)
_PASSED_ON: Final = {
    signal.SIGINT: signal.SIGINT,
    signal.SIGTERM: signal.SIGTERM,
    signal.SIGHUP: signal.SIGTERM,
}
_Handler = Callable[[int, FrameType | None], object] | int | None


def inside() -> bool:
    """Return whether this process runs in a sandbox."""
    return os.environ.get(MARK, "") == _network_namespace()


def scratch() -> Path | None:
    """Return the data folder of this sandbox; None outside, or if it has none."""
    name = os.environ.get(SCRATCH, "")
    return Path(name) if name and inside() else None


def enter(command: Sequence[str]) -> int:
    """Run a command in a sandbox and wait until the whole sandbox has ended.

    Call it in the main thread, since it handles signals while it waits.

    Args:
        command: The program with its arguments. Files, environment, standard output and error are
            those of this process; standard input is empty.

    Returns:
        The exit code of the command; 128 + N if signal N ended it.
    """
    ours, theirs = socket.socketpair()
    with ours, contextlib.ExitStack() as stack:
        folder = tempfile.mkdtemp(prefix="jepsen-like-")
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        stack.enter_context(_passing_on(ours))
        with theirs:
            init = [sys.executable, "-m", __name__, str(theirs.fileno()), *command]
            process = subprocess.Popen(
                [*_UNSHARE, *init],
                stdin=subprocess.DEVNULL,
                pass_fds=(theirs.fileno(),),
                process_group=0,
                env={**os.environ, SCRATCH: folder},
            )
        process.wait()
        return _code(ours)


def _code(control: socket.socket) -> int:
    """Return the exit code that `init` has sent; that of SIGKILL if it sent none."""
    control.setblocking(False)
    with contextlib.suppress(BlockingIOError, ConnectionError):
        if said := control.recv(1):
            return said[0]
    return _KILLED


@contextlib.contextmanager
def _passing_on(control: socket.socket) -> Iterator[None]:
    """Send signals of this process to the supervisor inside the sandbox, while a block runs."""

    def pass_on(number: int, _frame: FrameType | None) -> None:
        with contextlib.suppress(ConnectionError):
            control.send(bytes([_PASSED_ON[signal.Signals(number)]]))

    before: Mapping[signal.Signals, _Handler] = {
        number: signal.signal(number, pass_on) for number in _PASSED_ON
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def why_not() -> str | None:
    """Return the reason why this machine can't create a sandbox with its own network.

    Returns:
        None if it can. The function creates one to find out, which takes some hundredths of a
        second.
    """
    if inside():
        return None
    if os.name != "posix" or sys.platform != "linux":
        return f"network namespaces exist on Linux only, this is {sys.platform}"
    if os.geteuid() != 0:
        # The PATH of sudo lacks the virtual environment.
        again = shlex.join(("sudo", sys.executable, "-m", "jepsen_like", *sys.argv[1:]))
        return f"network namespaces need root: run `{again}`"
    for tool, package in (("unshare", "util-linux"), ("nsenter", "util-linux"), ("ip", "iproute2")):
        if shutil.which(tool) is None:
            return f"the program {tool} is missing; install {package}"
    probe = ("ip", "tuntap", "add", "dev", "probe", "mode", "tun")
    try:
        result = subprocess.run(
            [*_UNSHARE, *probe],
            capture_output=True,
            check=False,
            stdin=subprocess.DEVNULL,
            timeout=20,
        )
    except subprocess.TimeoutExpired:
        return "making a network namespace with a tun device did not end within 20 s"
    if result.returncode == 0:
        return None
    words = result.stderr.decode("utf-8", "replace").strip().splitlines()
    return f"a namespace with a tun device is not permitted: {words[-1] if words else 'no reason'}"


def _network_namespace() -> str:
    try:
        return str(Path("/proc/self/ns/net").readlink())
    except OSError:
        return "none"


# Everything below runs as process 1 of the sandbox.


def main() -> int:
    """Run as `init`: prepare the sandbox, run the command, forward signals, reap orphans."""
    control, command = socket.socket(fileno=int(sys.argv[1])), sys.argv[2:]
    control.set_inheritable(False)
    code = _run(command, control)
    with contextlib.suppress(ConnectionError):
        control.send(bytes([code]))
    return code


def _run(command: list[str], control: socket.socket) -> int:
    """Run the command inside the sandbox, and return its exit code."""
    signals = _signal_socket()
    _prepare_mounts()
    try:
        child = os.posix_spawnp(command[0], command, {**os.environ, MARK: _network_namespace()})
    except OSError as error:
        sys.stderr.write(f"{command[0]}: {error.strerror}\n")
        return _NOT_FOUND
    return _supervise(child, control, signals)


def _signal_socket() -> socket.socket:
    """Return a socket that delivers the numbers of the signals that this process gets."""
    ours, theirs = socket.socketpair()
    for end in (ours, theirs):
        end.setblocking(False)
    for number in (signal.SIGCHLD, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: None)
    # Detached, because it must stay open as long as signals may come.
    signal.set_wakeup_fd(theirs.detach(), warn_on_full_buffer=False)
    return ours


def _prepare_mounts() -> None:
    """Give the sandbox its own folder of network namespaces, and a loopback device."""
    names = Path("/run/netns")
    names.mkdir(parents=True, exist_ok=True)
    for step in (
        ("mount", "-t", "tmpfs", "tmpfs", str(names)),
        ("ip", "link", "set", "lo", "up"),
    ):
        subprocess.run(step, check=True, timeout=20)


def _supervise(child: int, control: socket.socket, signals: socket.socket) -> int:
    """Wait until the command ends or the control connection closes; return the exit code."""
    poll = select.poll()
    sources = {source.fileno(): source for source in (control, signals)}
    for number in sources:
        poll.register(number, select.POLLIN)
    while True:
        for ready, _ in poll.poll():
            numbers = _receive(sources[ready])
            if not numbers:
                return _abandoned(child)
            for number in numbers:
                if number != signal.SIGCHLD:
                    os.kill(child, number)
                elif (code := _reap(child)) is not None:
                    return code


def _receive(source: socket.socket) -> bytes:
    try:
        return source.recv(64)
    except ConnectionError:
        return b""


def _reap(child: int) -> int | None:
    """Reap all ended processes; return the exit code of the command if it is among them,
    else None.
    """
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return None
        if pid == 0:
            return None
        if pid == child:
            code = os.waitstatus_to_exitcode(status)
            return 128 - code if code < 0 else code


def _abandoned(child: int) -> int:
    """Kill the command and remove the data folder, because the process that created the sandbox has
    died.
    """
    with contextlib.suppress(ProcessLookupError):
        os.kill(child, signal.SIGKILL)
    folder = Path(os.environ.get(SCRATCH, "/nonexistent"))
    for mount in _mounts_below(folder):
        subprocess.run(["umount", "-l", mount], check=False, timeout=20, capture_output=True)
    shutil.rmtree(folder, ignore_errors=True)
    return _KILLED


def _mounts_below(folder: Path) -> list[str]:
    """Return the mount points below a folder, innermost first. See proc_pid_mountinfo(5) for the
    fields.
    """
    lines = Path("/proc/self/mountinfo").read_text("utf-8").splitlines()
    points = [Path(line.split(" ")[4]) for line in lines]
    return [str(point) for point in reversed(points) if folder in point.parents]


if __name__ == "__main__":
    sys.exit(main())
