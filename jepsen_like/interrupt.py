"""SIGINT and SIGTERM: the first signal ends a run in order, the second one at once."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Iterator


class Interrupt:
    """Tells a run that a signal asks it to end.

    Args:
        noticed: Called with the name of the first signal; may be replaced.
    """

    def __init__(self, noticed: Callable[[str], object]) -> None:
        self.event = asyncio.Event()
        self.number = 0  #: number of the first signal; 0 before it
        self.noticed = noticed

    @contextlib.contextmanager
    def listen(self) -> Iterator[None]:
        """Handle SIGINT and SIGTERM while the block runs."""
        loop = asyncio.get_running_loop()
        numbers = (signal.SIGINT, signal.SIGTERM)
        for number in numbers:
            loop.add_signal_handler(number, self._got, number)
        try:
            yield
        finally:
            for number in numbers:
                loop.remove_signal_handler(number)

    def _got(self, number: signal.Signals) -> None:
        if self.number:
            # The kernel ends the cluster's processes with this one.
            os._exit(128 + number)
        self.number = number
        self.event.set()
        self.noticed(number.name)
