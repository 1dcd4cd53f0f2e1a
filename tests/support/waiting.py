"""Waiting for a condition. Tests use this instead of sleeping for a fixed time."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable

#: Default time limit, in seconds: long enough for a busy machine. Benchmarks measure speed.
LIMIT_S = 40.0
_POLL_S = 0.05


class NeverHeld(AssertionError):
    """A condition did not become true within its time limit."""


async def until[T](
    what: str,
    condition: Callable[[], Awaitable[T | None]],
    *,
    limit_s: float = LIMIT_S,
    poll_s: float = _POLL_S,
) -> T:
    """Evaluate a condition repeatedly until its result is true, and return that.

    Args:
        what: Description for the error.
        condition: The condition. An AssertionError or OSError counts as "not yet".
        limit_s: Time limit in seconds.
        poll_s: Seconds between two evaluations.

    Raises:
        NeverHeld: The time limit has passed; the text contains the last result or error.
    """
    last: object = "no result"
    try:
        async with asyncio.timeout(limit_s):
            while True:
                try:
                    result = last = await condition()
                except (AssertionError, OSError) as error:
                    last = error
                else:
                    if result:
                        return result
                await asyncio.sleep(poll_s)
    except TimeoutError:
        raise NeverHeld(f"{what}: not within {limit_s:g} s; last result: {last!r}") from None


async def eventually(condition: Callable[[], object], timeout_s: float = LIMIT_S) -> None:
    """Wait until a quick condition, which may be a coroutine function, is true.

    Raises:
        NeverHeld: The time limit has passed.
    """
    ends_s = asyncio.get_running_loop().time() + timeout_s
    while True:
        result = condition()
        is_slow = inspect.isawaitable(result)
        if await result if is_slow else result:
            return
        if asyncio.get_running_loop().time() > ends_s:
            raise NeverHeld(f"the condition did not become true within {timeout_s:g} s")
        await asyncio.sleep(_POLL_S if is_slow else 0.002)
