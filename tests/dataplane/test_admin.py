"""The admin port of a sidecar: programs of this host ask it, and no web page can."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest

from raftreg.dataplane.sidecar.admin import AdminPort
from raftreg.dataplane.sockets import bound


class Told:
    """A sidecar that is ready."""

    def __init__(self) -> None:
        self.drained = 0

    async def metrics(self) -> bytes:
        """None."""
        return b""

    def not_ready(self) -> str:
        """It is."""
        return ""

    def not_started(self) -> str:
        """Return no reason: the sidecar has started."""
        return ""

    def config(self) -> object:
        """None."""
        return None

    def mesh(self) -> dict[str, Any]:
        """Nothing."""
        return {}

    def drain(self) -> None:
        """Counts."""
        self.drained += 1


@asynccontextmanager
async def opened(told: Told) -> AsyncIterator[int]:
    """The port."""
    async with asyncio.TaskGroup() as tasks:
        admin = AdminPort(told, tasks)
        listening = bound("127.0.0.1", 0)
        port = int(listening.getsockname()[1])
        await admin.open(listening)
        yield port
        await admin.close()


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("GET", "/ready", {}, 200),
        ("GET", "/started", {}, 200),
        ("GET", "/ready", {"Host": "localhost:19000"}, 200),
        ("GET", "/mesh", {"Host": "rebound.example"}, 403),
        ("GET", "/ready", {"Origin": "http://other.example"}, 200),
        ("POST", "/drain", {}, 202),
        ("POST", "/drain", {"Host": "rebound.example"}, 403),
        ("POST", "/drain", {"Origin": "http://other.example"}, 403),
        ("POST", "/drain", {"Sec-Fetch-Site": "cross-site"}, 403),
    ],
)
async def test_who_may_ask(method: str, path: str, headers: dict[str, str], status: int) -> None:
    """Names that lead here by DNS rebinding are unknown, and pages change nothing."""
    told = Told()
    async with opened(told) as port, aiohttp.ClientSession() as http:
        url = f"http://127.0.0.1:{port}{path}"
        async with http.request(method, url, headers=headers) as answer:
            assert answer.status == status
    assert told.drained == (status == 202)
