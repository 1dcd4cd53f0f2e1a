"""The header line `Date`."""

from email.utils import formatdate
from typing import Final

#: Time for which a `Date` is used before the clock is read again.
_DATE_S: Final = 0.1


class DateLine:
    """The `Date` header line for the current second.

    `at` returns the same object until the second changes, so that callers can compare by identity.
    """

    __slots__ = ("_line", "_until_s")

    def __init__(self) -> None:
        self._line = b""
        self._until_s = float("-inf")

    def at(self, now_s: float) -> bytes:
        """Return the line with its CRLF.

        Args:
            now_s: Monotonic seconds.
        """
        if now_s >= self._until_s:
            self._until_s = now_s + _DATE_S
            line = b"Date: %b\r\n" % formatdate(usegmt=True).encode("ascii")
            if line != self._line:
                self._line = line
        return self._line
