"""Runs a function in a short-lived copy of this process, so that its imports leave no memory.

The copy needs nothing from the installation, which a second Python would (ADR 57). It has only the
calling thread, so the function must use nothing that other threads lock, such as the log.
"""

import gc
import os
import signal
from collections.abc import Callable
from typing import NoReturn

#: The copy holds this process's sockets and file locks, so it ends itself after this time.
LIFE_S_MAX = 20


def run_forked(work: Callable[[], str]) -> str:
    """Return the result of a function that runs in a copy of this process. Blocks until it ends.

    Raises:
        OSError: The copy can't start. Or, as `ChildProcessError`: the function has raised an
            exception, or the copy has been killed.
    """
    reader, writer = os.pipe()
    with os.fdopen(reader, "rb") as pipe:
        # The copy shares the event loop's socket for signals: its signals would count as ours.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            if not (child := os.fork()):
                _run_and_exit(work, writer)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            os.close(writer)
        output = pipe.read().decode(errors="replace")
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if code:
        raise ChildProcessError(output if code > 0 else f"ended by signal {-code}")
    return output


def _run_and_exit(work: Callable[[], str], writer: int) -> NoReturn:
    code = 1
    try:
        gc.disable()  # finalizers would act on the files and sockets of the original
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGALRM})
        signal.alarm(LIFE_S_MAX)
        with os.fdopen(writer, "wb") as pipe:
            try:
                pipe.write(work().encode())
                code = 0
            except Exception as error:  # noqa: BLE001  # the caller raises it
                pipe.write((str(error) or type(error).__name__).encode())
    finally:
        os._exit(code)
