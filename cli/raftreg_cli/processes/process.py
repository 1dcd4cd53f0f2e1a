"""Event loop, garbage collector and signals of a process."""

import asyncio
import contextlib
import gc
import os
import signal
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

from raftreg_cli import imports
from raftreg_cli.processes.heap import Heap

#: With Python's default of 700 the collector runs every few hundred requests, and every few seconds
#: over all modules, which takes 0.1 s: as long as some heartbeats. It does not track msgspec's
#: structs, of which the registry's rows consist.
_GC_THRESHOLDS = (10_000, 10, 10)

#: Time limit for the stop of a server or agent. systemd and Kubernetes kill a process after 30 s.
STOP_S = 20.0
#: Time limit for the stop of a sidecar and its program, in addition to its `drain_s`.
AFTER_DRAIN_S = 13.0


def run[T](main: Coroutine[Any, Any, T], *, stays: bool = False, stop_s: float | None = None) -> T:
    """Run a coroutine on uvloop if that is installed, else on asyncio's own loop.

    Args:
        main: The coroutine.
        stays: The process is long-running. The garbage collector then runs less often, and ignores
            the objects that exist now (modules, classes, functions), as after `imports.begin`.
            Unused entries of caches expire.
        stop_s: Time limit for the stop, from SIGTERM, SIGINT or the end of the coroutine; the
            process then exits with code 1. None: there is no limit.
    """
    if stays or imports.are_running():
        gc.freeze()  # also saves the collections at the exit
        gc.set_threshold(*_GC_THRESHOLDS)
    runner = asyncio.Runner(loop_factory=_loop_factory())
    runner.get_loop().set_exception_handler(_log_error)
    if stays:
        from raftreg.runtime.slices import sweep_caches  # noqa: PLC0415  # heavy; not for commands

        imports.finish()
        runner.get_loop().create_task(sweep_caches())  # the runner cancels it
    Heap().trim_regularly(runner.get_loop())
    if stop_s is None:
        with runner:
            return runner.run(main)
    from raftreg_agent.process.stopping import StopDeadline  # noqa: PLC0415  # heavy; not for commands

    deadline = StopDeadline(stop_s, runner.get_loop())

    async def watched() -> T:
        deadline.watch()
        try:
            return await main
        finally:
            deadline.begin()  # closing the loop waits for tasks and threads

    with contextlib.closing(deadline), runner:
        return runner.run(watched())


def _log_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an error of the loop, except for the loss of a connection that nobody waits for.

    uvloop leaves such a future behind if a dial is cancelled while the peer ends the TLS handshake.
    """
    is_no_task = type(context.get("future")) is asyncio.Future
    if not (is_no_task and isinstance(context.get("exception"), ConnectionError)):
        loop.default_exception_handler(context)


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's event loop; None if it is not installed."""
    try:
        import uvloop  # noqa: PLC0415  # not on Windows, and not on PyPy
    except ImportError:
        return None
    return uvloop.new_event_loop


class Stop(asyncio.Event):
    """Event that a signal sets.

    Attributes:
        number: The signal; None before it.
    """

    number: signal.Signals | None = None


@contextlib.contextmanager
def stop_on_signals(
    reload: Callable[[], None],
    *,
    on_stop: Callable[[], None] | None = None,
    also: tuple[signal.Signals, ...] = (),
    is_relayed: bool = False,
) -> Iterator[Stop]:
    """Give an event that SIGTERM and SIGINT set; they also call `on_stop`. SIGHUP calls `reload`.

    The signals in `also` act like SIGTERM. A second such signal ends the process at once, because
    an orderly stop may hang when the network is down. `is_relayed` ignores one further SIGTERM:
    systemd may signal a whole unit, and a parent then forwards its own signal.
    """
    from raftreg_agent.process.stopping import remove_signal_handlers  # noqa: PLC0415  # heavy; not for commands

    loop = asyncio.get_running_loop()
    stop = Stop()

    def end(number: signal.Signals) -> None:
        nonlocal is_relayed
        if stop.is_set() and is_relayed and number == signal.SIGTERM:
            is_relayed = False
            return
        if stop.is_set():
            os._exit(128 + number)
        stop.number = number
        stop.set()
        if on_stop is not None:
            on_stop()

    for number in (signal.SIGTERM, signal.SIGINT, *also):
        loop.add_signal_handler(number, end, number)
    loop.add_signal_handler(signal.SIGHUP, reload)
    try:
        yield stop
    finally:
        remove_signal_handlers(signal.SIGTERM, signal.SIGINT, signal.SIGHUP, *also)
