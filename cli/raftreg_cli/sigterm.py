"""Lets a command clean up on SIGTERM, as it does on Ctrl-C."""

import asyncio
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from click.exceptions import Exit


@contextmanager
def cancelled_by_sigterm() -> Iterator[None]:
    """Cancel the present task on SIGTERM during a block.

    Raises:
        Exit: The signal has ended the block; the code is 143.
    """
    loop, task, terminated = asyncio.get_running_loop(), asyncio.current_task(), asyncio.Event()
    assert task is not None

    def end() -> None:
        terminated.set()
        task.cancel()

    if gets_signals := threading.current_thread() is threading.main_thread():
        loop.add_signal_handler(signal.SIGTERM, end)
    try:
        yield
    except asyncio.CancelledError:
        if terminated.is_set():
            task.uncancel()
            raise Exit(128 + signal.SIGTERM) from None
        raise
    finally:
        if gets_signals:
            loop.remove_signal_handler(signal.SIGTERM)
