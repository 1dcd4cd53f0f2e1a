"""Wakes the loop that compares."""

import asyncio
from contextlib import suppress
from typing import Final

#: Changes within this time share a comparison.
_PAUSE_S: Final = 0.05


class Changed(asyncio.Event):
    """Is set when something has changed since the last comparison."""

    async def next_comparison(self, limit_s: float) -> None:
        """Wait for a change, or for a time."""
        await asyncio.sleep(_PAUSE_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):  # `wait_for` can lose a cancellation
                await self.wait()
