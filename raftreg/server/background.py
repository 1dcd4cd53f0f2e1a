"""Error policy of a server's background loops.

An unexpected error in a loop that keeps the registry correct, such as the expiry of leases, stops
the server, and another one takes over. Any other loop must not do that: it reads replicated data,
so the same bug would stop each new leader in turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

RESTART_AFTER_S: Final = 1.0

_log = structlog.get_logger(__name__)


async def keep_running(name: str, run: Callable[[], Awaitable[None]]) -> None:
    """Run a loop until cancelled. After an error, log it and start the loop again."""
    while True:
        try:
            await run()
        except Exception:  # noqa: BLE001 - see the module's docstring
            _log.exception("background_loop_failed", loop=name)
        await asyncio.sleep(RESTART_AFTER_S)
