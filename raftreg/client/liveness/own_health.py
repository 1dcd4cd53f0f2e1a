"""The function by which a program reports its own health."""

import inspect
from collections.abc import Awaitable, Callable

from raftreg.errors import InvalidRequest
from raftreg.model import Status

Result = Status | bool | str
#: Returns a `Status` or its name, or True for passing and False for critical; may be `async`. An
#: exception or another result means critical.
Health = Callable[[], Result | Awaitable[Result]]


def status_of(result: object) -> Status:
    """Convert the result of a `Health` function. Raises `InvalidRequest` if it is invalid."""
    if isinstance(result, bool):
        return Status.PASSING if result else Status.CRITICAL
    try:
        return Status(result)
    except ValueError:
        raise InvalidRequest(
            f"the health function returned {result!r:.80}, not True, False or a Status"
        ) from None


async def ask(health: Callable[[], object]) -> Status:
    """Call a health function, and await its result if needed.

    Raises:
        Exception: The function raised it, or its result is invalid.
    """
    result = health()
    while inspect.isawaitable(result):  # twice for an `async` function that a thread has called
        result = await result
    return status_of(result)
