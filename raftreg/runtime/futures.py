"""Waits for futures that several tasks share."""

import asyncio


async def outcome_of[T](future: asyncio.Future[T]) -> T:
    """Wait for a future that a cancellation of the caller must not cancel.

    Unlike `asyncio.shield`, this logs no error that comes after such a cancellation.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()
