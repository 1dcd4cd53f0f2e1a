"""Keeps the signals of uWSGI away from background threads.

The kernel gives a signal to any thread that doesn't block it. Python's handlers then run in the
main thread, but those of uWSGI end the interpreter where they are. In a background thread they
would wait for its own locks, and the worker would go on serving.
"""

import signal
from collections.abc import Iterator
from contextlib import contextmanager

from raftreg.client.threads.forks import uwsgi
from raftreg.client.threads.greenlets import is_patched


@contextmanager
def signals_blocked() -> Iterator[None]:
    """Block signals under uWSGI. Threads started meanwhile, and their threads, never get any."""
    if not uwsgi() or is_patched():
        yield
        return
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
