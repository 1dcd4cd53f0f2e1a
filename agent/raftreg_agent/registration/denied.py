"""Registrations that local programs were denied, for `raftreg status`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from raftreg.errors import Forbidden

#: A program that goes on running repeats its request much sooner.
KEPT_S: Final = 60.0
NAMES_MAX: Final = 10
_NAME_CHARS_MAX: Final = 128


class DeniedRegistrations:
    """The services whose last registration was denied a short time ago.

    Args:
        now: Returns monotonic seconds.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._times_s: dict[str, float] = {}

    @contextmanager
    def checking(self, service: str) -> Iterator[None]:
        """Record whether a block, which checks the permission for a service, raises `Forbidden`."""
        self.forget(service)
        try:
            yield
        except Forbidden:
            self._times_s[service[:_NAME_CHARS_MAX]] = self._now()
            if len(self._times_s) > NAMES_MAX:
                del self._times_s[next(iter(self._times_s))]
            raise

    def forget(self, service: str) -> None:
        """Drop the denial of a service, if it has one."""
        self._times_s.pop(service[:_NAME_CHARS_MAX], None)

    def services(self) -> list[str]:
        """Return the names of the services."""
        return [name for name, time_s in self._times_s.items() if self._now() - time_s < KEPT_S]
