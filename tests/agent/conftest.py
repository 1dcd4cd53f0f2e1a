"""Fixtures for the agent's tests."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable

import aiohttp
import pytest

from tests.support import waiting


@pytest.fixture
def eventually() -> Callable[..., Awaitable[None]]:
    """Return a function that waits for a condition."""
    return waiting.eventually


@pytest.fixture
async def session() -> AsyncIterator[aiohttp.ClientSession]:
    """Open an HTTP session."""
    async with aiohttp.ClientSession() as found:
        yield found
