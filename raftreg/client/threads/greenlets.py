"""Lets background threads run where gevent has replaced threads by greenlets.

Greenlets differ from threads in two ways. They go on running in a forked process. And they share
asyncio's record of the running loop: a second loop can't start, and Django refuses to query its
database. A real thread would not do: callbacks use the program's sockets, which belong to its hub.
"""

import asyncio
import functools
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any

from raftreg.client.threads.forks import call_in_uwsgi_workers, forks, is_uwsgi_master
from raftreg.runtime.clock import pause

#: The running loop, its current task, and the hooks of async generators.
_State = tuple[Any, Any, tuple[Any, Any]]
#: For each greenlet with a loop: its state while it waits, and the program's while it runs.
_inactive: dict[object, _State] = {}


def is_patched() -> bool:
    """Tell whether new threads are greenlets."""
    return "threading" in getattr(sys.modules.get("gevent.monkey"), "saved", ())


def scheduler() -> int:
    """Return the id of the real thread whose hub would run a new thread; 0 without gevent."""
    return threading.get_native_id() if is_patched() else 0


def reinit() -> None:
    """Tell gevent of a fork by uWSGI. Otherwise a hub that the master has used resolves no name."""
    if is_patched():
        import_module("gevent").reinit()


def stay_in(process: int) -> None:
    """Block for ever, unless `forks` is still `process`. Cleaning up would disturb the parent."""
    while forks() != process:
        pause(3600)


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Create a loop for a new thread. Under gevent, other greenlets run while it waits."""
    if not is_patched():
        return asyncio.new_event_loop()
    if is_uwsgi_master():
        call_in_uwsgi_workers(reinit)
    selector, process = import_module("gevent.selectors").GeventSelector(), forks()
    select = selector.select

    def select_here(timeout_s: float | None) -> Any:
        events = select(timeout_s)
        stay_in(process)
        return events

    selector.select = select_here
    return asyncio.SelectorEventLoop(selector)


@contextmanager
def own_asyncio_state() -> Iterator[None]:
    """Hide the event loop of this greenlet from all others. Does nothing without gevent."""
    if not is_patched():
        yield
        return
    _trace_switches(import_module("gevent").get_hub())
    current = import_module("greenlet").getcurrent()
    _inactive[current] = _exchange((None, None, (None, None)))
    try:
        yield
    finally:
        _exchange(_inactive.pop(current))


@functools.cache  # once in each real thread
def _trace_switches(_hub: object) -> None:
    def switched(event: str, origin_and_target: tuple[object, object]) -> None:
        for each in origin_and_target:
            if each in _inactive:
                _inactive[each] = _exchange(_inactive[each])
        if previous is not None:
            previous(event, origin_and_target)

    previous = import_module("greenlet").settrace(switched)


def _exchange(state: _State) -> _State:
    """Set the state of this real thread, by asyncio's interface for loops; return the former."""
    old_loop: Any = asyncio._get_running_loop()  # noqa: SLF001
    old_task, old_hooks = old_loop and asyncio.current_task(), sys.get_asyncgen_hooks()
    if old_task is not None:
        asyncio._leave_task(old_loop, old_task)  # noqa: SLF001
    loop, task, hooks = state
    asyncio._set_running_loop(loop)  # noqa: SLF001
    if task is not None:
        asyncio._enter_task(loop, task)  # noqa: SLF001
    sys.set_asyncgen_hooks(*hooks)
    return old_loop, old_task, old_hooks
