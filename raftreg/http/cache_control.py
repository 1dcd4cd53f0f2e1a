"""Parser for `Cache-Control`, which limits the age of responses from an agent's view. Pure.

Consul's rules apply (https://developer.hashicorp.com/consul/api-docs/features/caching):
`max-age=N`, where 0 counts as `must-revalidate`; `must-revalidate`; and `stale-if-error=N`, the
greatest age if no server responds. Other directives are ignored.
"""

import msgspec

from raftreg.caches import KIB, memo
from raftreg.errors import InvalidRequest

_DIGITS_MAX = 10


class CacheControl(msgspec.Struct, frozen=True):
    """Limits for the age of a response.

    Attributes:
        max_age_s: Greatest age in seconds; None for any.
        stale_if_error_s: Greatest age if no server responds; None refuses older responses then too.
    """

    max_age_s: float | None = None
    stale_if_error_s: float | None = None

    def accepts(self, age_s: float) -> bool:
        """Return whether the client accepts a response of this age."""
        return self.max_age_s is None or age_s <= self.max_age_s

    def accepts_if_error(self, age_s: float) -> bool:
        """Return whether the client accepts a response of this age when no server responds."""
        return self.stale_if_error_s is not None and age_s <= self.stale_if_error_s


NO_CONTROL = CacheControl()


@memo("headers", 16 * KIB)
def read_cache_control(text: str) -> CacheControl:
    """Parse the header field.

    Raises:
        InvalidRequest: A number is invalid.
    """
    max_age_s = stale_if_error_s = None
    must_revalidate = False
    for part in text.lower().split(","):
        name, _, value = part.strip().partition("=")
        if name == "must-revalidate":
            must_revalidate = True
        elif name == "max-age":
            max_age_s = _seconds(value)
        elif name == "stale-if-error":
            stale_if_error_s = _seconds(value)
    # No view is that new, so a server has to answer.
    if must_revalidate or max_age_s == 0:
        max_age_s = -1.0
    return CacheControl(max_age_s, stale_if_error_s)


def _seconds(text: str) -> float:
    """Parse a number of seconds, as plain digits. Anything else is an InvalidRequest."""
    if not (text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX):
        raise InvalidRequest("Invalid Cache-Control header.")
    return float(text)
