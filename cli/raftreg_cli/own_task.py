"""Keeps a failed task group from ending the loop that retries it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable


async def in_own_task(attempt: Awaitable[None]) -> None:
    """Run a coroutine in a task of its own, and pass on its errors.

    A failed task group may leave its task marked as cancelled. In Python 3.11.2, which Debian 12
    has, the next `asyncio.timeout` that expires would end that task without an error.
    """
    await asyncio.gather(attempt)
