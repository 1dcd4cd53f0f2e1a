"""Checks whether the service behind a sidecar accepts connections.

When a service stops before its sidecar, callers would see it as healthy until the next health
check. The sidecar notices the first failed call, and can report it at once.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from typing import Final

from raftreg.config import join_host_port
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.sockets import system_error
from raftreg.mesh.types import Failure
from raftreg.model import PROGRAM_AWAY
from raftreg.runtime import resolver

INTERVAL_S: Final = 0.5
CONNECT_S: Final = 1.0
#: Number of failed probes in a row after which a warning is logged.
LOG_AFTER: Final = 4

_log = get_logger(__name__)

Place = tuple[str, int]


class ServiceProbe:
    """Connects to the service's port at the start, and after failed calls until it succeeds.

    Args:
        failures: Counters of failed attempts (`CallMeter.failures`); the last name in a key is the
            kind of failure.
        changed: Called when `away` has changed.

    Attributes:
        away: Reason for which the service can't be called; "" if it can.
    """

    def __init__(
        self, failures: Mapping[tuple[str, ...], int], changed: Callable[[], None]
    ) -> None:
        self.away = "the service was not checked yet"
        self._failures = failures
        self._changed = changed
        self._seen_failures = 0
        self._failed_probes = 0
        self._place: Place | None = None
        self._moved = asyncio.Event()

    def set_place(self, place: Place) -> None:
        """Set the address and port of the service."""
        if place != self._place:
            self._place = place
            self._moved.set()

    async def run(self) -> None:
        """Check every `INTERVAL_S` whether a probe is needed, until cancelled.

        A probe is needed while the service is away, after a new address, and after calls that could
        not connect.
        """
        while True:
            failures = sum(
                count
                for names, count in self._failures.items()
                if names[-1] == Failure.CONNECT.value
            )
            if self._place is not None and (
                self.away or self._moved.is_set() or failures != self._seen_failures
            ):
                self._moved.clear()
                self._seen_failures = failures
                self._update(await _probe(self._place))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(INTERVAL_S):
                    await self._moved.wait()

    def _update(self, away: str) -> None:
        """Store a result. A short absence is not logged: the service may be starting."""
        self._failed_probes = self._failed_probes + 1 if away else 0
        if self._failed_probes == LOG_AFTER:
            _log.warning("service_away", reason=away)
        if away != self.away:
            self.away = away
            self._changed()


async def _probe(place: Place) -> str:
    """Return the reason for which a connection fails, or "".

    A timeout does not count as a failure: the service is overloaded, but it is there.
    """
    try:
        async with asyncio.timeout(CONNECT_S):
            _, writer = await resolver.open_streams(*place)
    except TimeoutError:
        return ""
    except OSError as error:
        is_closed = isinstance(error, ConnectionRefusedError)
        seen = f"port {place[1]} is closed" if is_closed else system_error(error)
        return f"{PROGRAM_AWAY} at {join_host_port(*place)}: {seen}"
    writer.close()
    return ""
