"""Tells a process from the parent that has forked it, and recognises a server that will fork.

A forked process has copies of its parent's clients. It must not use the parent's connections,
threads and request ids, so a client compares `forks` with the number at which they were created.
Python's hooks alone would not do: uWSGI forks without them. Nor would the process id: after some
time a descendant gets the id of an ancestor that has ended.
"""

import os
import sys
import traceback
import weakref
from collections.abc import Callable
from typing import Any


def uwsgi() -> Any:
    """Return the module that uWSGI gives to its applications; None under other servers."""
    module = sys.modules.get("uwsgi")
    return module if hasattr(module, "worker_id") else None


def is_uwsgi_master() -> bool:
    """Tell whether uWSGI will fork its workers from this process.

    No thread may run here: a worker would wait for ever for the GIL that the thread held.
    """
    server = uwsgi()
    return bool(server) and not server.worker_id() and server.masterpid() in {0, os.getpid()}


def call_in_uwsgi_workers(start: Callable[[], None]) -> None:
    """Add a function to uWSGI's only hook; add it again when the program replaces that hook."""
    previous = getattr(uwsgi(), "post_fork_hook", None)

    def hook() -> None:
        if uwsgi().worker_id():  # not in mules and spoolers
            start()
        if previous is not None:
            previous()

    uwsgi().post_fork_hook = hook
    weakref.finalize(hook, call_in_uwsgi_workers, start).atexit = False


def will_fork() -> bool:
    """Tell whether the caller is being loaded by the master of uWSGI or gunicorn."""
    return is_uwsgi_master() or ("gunicorn.arbiter", "setup") in callers()


def callers() -> set[tuple[str, str]]:
    """Return the names of module and function for each frame of the stack."""
    frames = traceback.walk_stack(sys._getframe())  # noqa: SLF001 (documented)
    return {(each.f_globals.get("__name__", ""), each.f_code.co_name) for each, _ in frames}


def _identity() -> tuple[int, bool]:
    # Without --master, the process that loads becomes the first worker. That counts as a fork.
    return os.getpid(), is_uwsgi_master()


_last = 0, _identity()


def forks() -> int:
    """Return a number that is higher in this process than in the processes that forked it."""
    global _last  # noqa: PLW0603  # a property of the process
    number, identity = _last
    if identity != _identity():
        _last = number + 1, _identity()
    return _last[0]


if hasattr(os, "register_at_fork"):  # not on Windows, which can't fork
    os.register_at_fork(after_in_child=forks)
