"""Stands in for what a container may lack: an init process, and a writable temporary directory."""

import os
import signal
from contextlib import suppress
from pathlib import Path

#: The kernel's `si_code`, as for the signals of a terminal (sigaction(2)).
_SI_KERNEL = 0x80
#: A terminal sends these to the whole foreground process group, and so to the child itself.
_FROM_TERMINAL = (signal.SIGINT, signal.SIGQUIT)


def fork_below_init() -> None:
    """If this is process 1, return in a child process, and stay behind as the init.

    Process 1 inherits every orphan, which stays a zombie until it is reaped. It also ignores each
    signal that has no handler, such as a SIGTERM during the start (pid_namespaces(7)). The init
    reaps, forwards signals, and exits with the child's code. Call this before any thread starts.
    """
    if os.getpid() != 1:
        return
    awaited = signal.valid_signals() - {signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU}
    former = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    if not (child := os.fork()):
        signal.pthread_sigmask(signal.SIG_SETMASK, former)
        if os.environ.get("LISTEN_PID") == "1":  # socket activation
            os.environ["LISTEN_PID"] = str(os.getpid())
        return
    with suppress(OSError):  # or `pkill raftreg` would signal the child twice
        Path("/proc/self/comm").write_bytes(b"init")
    while True:
        received = signal.sigwaitinfo(awaited)
        if received.si_signo == signal.SIGCHLD:
            _reap(child)
        elif received.si_code != _SI_KERNEL or received.si_signo not in _FROM_TERMINAL:
            os.kill(child, received.si_signo)


def _reap(child: int) -> None:
    """Reap all zombies. After the child, exit with its code; as in shells 128 + N for signal N."""
    while (ended := os.waitpid(-1, os.WNOHANG))[0]:
        if ended[0] == child:
            code = os.waitstatus_to_exitcode(ended[1])
            os._exit(128 - code if code < 0 else code)


def fall_back_for_temporary_files(directory: str) -> None:
    """Keep temporary files in a directory if the usual ones are read-only or missing."""
    usual = (os.environ.get("TMPDIR", ""), "/tmp", "/var/tmp")
    if not any(os.access(each, os.W_OK) for each in usual):
        import tempfile  # noqa: PLC0415  # slow to load

        tempfile.tempdir = directory
