"""Waits before retries: exponential backoff, and `Retry-After`.

Backoff has full jitter: a random time between 0 and a bound that doubles (M. Brooker, "Exponential
Backoff And Jitter", AWS Architecture Blog, 2015). The defaults are Envoy's: 25 ms, and at most ten
times that. `Retry-After` is defined in RFC 9110 section 10.2.3.
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Final

from raftreg.core.config.entries.mesh_settings import BackoffSettings
from raftreg.mesh.types import Randomness

#: Digits of a number of seconds. A longer number counts as 10**9.
_DIGITS_MAX: Final = 9
_DATE_CHARS_MAX: Final = 64
#: Keeps the power finite. The bound reaches its maximum long before.
_EXPONENT_MAX: Final = 64


def backoff_bound_s(settings: BackoffSettings, retry: int) -> float:
    """Return the upper bound of the wait before a retry, in seconds. The first retry is 0."""
    return min(settings.max_s, settings.base_s * settings.factor ** min(retry, _EXPONENT_MAX))


def backoff_s(settings: BackoffSettings, retry: int, rng: Randomness) -> float:
    """Return a random wait before a retry, in seconds. The first retry is 0."""
    return rng.random() * backoff_bound_s(settings, retry)


def retry_after_s(headers: Mapping[str, str]) -> float | None:
    """Return the wait in seconds that a response asks for; None if it asks for none.

    A date is compared with the `Date` of the same response, so that clocks need not agree. Without
    `Date` it is ignored.

    Args:
        headers: Response headers by name in lower case.
    """
    text = headers.get("retry-after", "").strip()
    if text.isascii() and text.isdigit():
        return float(text) if len(text) <= _DIGITS_MAX else float(10**_DIGITS_MAX)
    then, now = _http_date(text), _http_date(headers.get("date", ""))
    if then is None or now is None:
        return None
    return max((then - now).total_seconds(), 0.0)


def _http_date(text: str) -> datetime | None:
    """Parse an HTTP date. Return None if it is invalid."""
    if not 0 < len(text) <= _DATE_CHARS_MAX:
        return None
    try:
        found = parsedate_to_datetime(text)
    except ValueError, OverflowError, IndexError:
        return None
    return found if found.tzinfo else found.replace(tzinfo=UTC)
