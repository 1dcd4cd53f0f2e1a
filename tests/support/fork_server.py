"""A process that imports raftreg once, and forks to run commands for `forked_starts.py`.

Its stdin is a socket to the test process. A request is a `Start` with the descriptors of the three
standard streams. The response is the process id. The server ends when the socket closes.
"""

import gc
import importlib
import os
import socket
import sys

import msgspec

from raftreg_cli import imports
from raftreg_cli.main import COMMANDS, main
from raftreg_cli.supervise import die_with_parent

_REQUEST_BYTES_MAX = 128 * 1024
_MODULES = (
    *(found_at.partition(":")[0] for found_at in COMMANDS.values()),
    *(f"raftreg_cli.processes.{name}" for name in ("logs", "run_dev", "run_server")),
    *("raftreg_agent.process.main", "raftreg.dataplane.sidecar.app", "uvloop"),
)


class Start(msgspec.Struct, frozen=True):
    """A command of `raftreg`. It gets `death_signal` when the test process dies; 0: no signal."""

    arguments: list[bytes]
    directory: bytes
    environment: dict[bytes, bytes]
    new_session: bool
    death_signal: int


def _serve() -> None:
    """Serve requests. Return only in a new process, which is then ready for `main`."""
    test_process = os.getppid()
    with socket.socket(fileno=os.dup(0)) as channel:
        while True:
            request, streams, _, _ = socket.recv_fds(channel, _REQUEST_BYTES_MAX, 3)
            if not request:
                os._exit(0)
            if _fork_orphan():
                break
            for stream in streams:
                os.close(stream)
        try:
            _take_streams(streams)
            _prepare(msgspec.msgpack.decode(request, type=Start), test_process)
        finally:
            channel.send(b"%d" % os.getpid())


def _fork_orphan() -> bool:
    """Fork twice. Return True in the grandchild, once the test process has adopted it."""
    adopted, announce = os.pipe()
    if child := os.fork():
        os.waitpid(child, 0)
    elif os.fork():
        os._exit(0)
    os.close(announce)
    os.read(adopted, 1)
    os.close(adopted)
    return not child


def _take_streams(streams: list[int]) -> None:
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(streams[number], number)
        os.close(streams[number])
        # Python's objects remember what kind of file they had.
        old, buffering = getattr(sys, name), 1 if name == "stderr" else -1
        new = os.fdopen(number, old.mode, buffering, old.encoding, old.errors, "\n", closefd=False)
        setattr(sys, name, new)


def _prepare(start: Start, test_process: int) -> None:
    if start.new_session:
        os.setsid()
    die_with_parent._follow(test_process, start.death_signal)
    os.chdir(start.directory)
    os.environb.clear()
    os.environb.update(start.environment)
    sys.argv = [main.__code__.co_filename, *map(os.fsdecode, start.arguments)]


if __name__ == "__main__":
    imports.begin("agent")
    imports.load_server_libraries()
    for module in _MODULES:
        importlib.import_module(module)
    gc.freeze()
    _serve()
    main()
