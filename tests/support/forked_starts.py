"""Starts `python -m raftreg_cli.main` by a fork, which saves its imports. A plugin of pytest.

Tests use `subprocess` and `asyncio` as usual. The new process comes from `fork_server.py`, and the
test process adopts it, so signals, pipes and exit codes are those of any child. A start is real

* in a test with the mark `real_starts`, with `--real-starts`, and on other systems than Linux;
* if it changes a variable that acts before the imports end, as `PYTHONPATH` of an earlier version;
* with an option of `Popen` that is not in `_OPTIONS`.
"""

import contextlib
import ctypes
import inspect
import itertools
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pytest

from raftreg_cli.supervise import die_with_parent
from tests.support.fork_server import Start
from tests.support.wheel import ROOT

_RAFTREG = [sys.executable, "-m", "raftreg_cli.main"]
_EARLY_VARIABLES = ("PYTHON", "LD_", "LANG", "LC_", "TZ", "SSL_", "COV")
_PIPES = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
_OPTIONS = {"args", "cwd", "env", "start_new_session", "close_fds", "restore_signals", *_PIPES}
_PR_SET_CHILD_SUBREAPER = 36
#: Forks share the seed of `hash`. Successive starts use different fork servers, so that a test
#: still fails if the state of a server depends on the order of a set.
_FORK_SERVERS = 2

_execute_child = subprocess.Popen._execute_child


class _ForkServers:
    """Fork servers of this process. Each starts at its first use."""

    def __init__(self, cleanup: contextlib.ExitStack) -> None:
        self._enabled = False
        self._cleanup = cleanup
        self._environment = dict(os.environ)
        self._channels = itertools.cycle(self._start_server() for _ in range(_FORK_SERVERS))
        self._lock = threading.Lock()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Obey the mark `real_starts`."""
        self._enabled = not item.get_closest_marker("real_starts")

    def execute_child(self, popen: subprocess.Popen[Any], *arguments: Any) -> None:
        """Start the process of a `Popen`, by a fork if possible."""
        options = inspect.signature(_execute_child).bind(popen, *arguments).arguments
        del options["self"]
        if not (self._enabled and (start := self._start_of(options))):
            _execute_child(popen, *arguments)
            return
        given = (options["p2cread"], options["c2pwrite"], options["errwrite"])
        popen.pid = self._fork(start, [own if fd == -1 else fd for own, fd in enumerate(given)])
        popen._child_created = True
        popen._close_pipe_fds(*(options[name] for name in _PIPES))

    def _start_of(self, options: Mapping[str, Any]) -> Start | None:
        """Return the request for a start; None if the start must be real."""
        if not isinstance(options["args"], list | tuple):
            return None
        command, death_signal = list(options["args"]), 0
        *guard, _ = die_with_parent.command([])
        if command[: len(guard)] == guard:
            death_signal, *command = command[len(guard) :]
        environment = os.environ if options["env"] is None else options["env"]
        changed = {name for name, _ in environment.items() ^ self._environment.items()}
        used = {name for name, value in options.items() if value not in (None, (), -1)}
        if (
            command[: len(_RAFTREG)] != _RAFTREG
            or used - _OPTIONS - {"shell", "creationflags"}
            or any(name.startswith(_EARLY_VARIABLES) for name in changed)
        ):
            return None
        return Start(
            arguments=[os.fsencode(each) for each in command[len(_RAFTREG) :]],
            directory=bytes(Path(options["cwd"] or "").absolute()),
            environment={os.fsencode(k): os.fsencode(v) for k, v in environment.items()},
            new_session=options["start_new_session"],
            death_signal=int(death_signal),
        )

    def _fork(self, start: Start, streams: list[int]) -> int:
        prctl = ctypes.CDLL(None).prctl
        with self._lock:
            channel = next(self._channels)
            prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
            try:
                socket.send_fds(channel, [msgspec.msgpack.encode(start)], streams)
                return int(channel.recv(32))
            finally:
                prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)

    def _start_server(self) -> socket.socket:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            command = [sys.executable, "-m", Start.__module__]
            server = subprocess.Popen(command, stdin=theirs, cwd=ROOT, env=self._environment)
        self._cleanup.enter_context(server)
        return self._cleanup.enter_context(ours)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option `--real-starts`."""
    parser.addoption(
        "--real-starts",
        action="store_true",
        default=sys.platform != "linux",
        help="fork no process of raftreg",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Replace the function by which `Popen` starts a process."""
    if config.getoption("real_starts"):
        return
    cleanup = contextlib.ExitStack()
    config.add_cleanup(cleanup.close)
    servers = _ForkServers(cleanup)
    config.pluginmanager.register(servers)

    def execute_child(popen: subprocess.Popen[Any], *arguments: Any) -> None:
        servers.execute_child(popen, *arguments)

    cleanup.enter_context(mock.patch.object(subprocess.Popen, "_execute_child", execute_child))
