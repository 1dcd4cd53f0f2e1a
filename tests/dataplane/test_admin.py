"""The admin port of a sidecar: programs of this host ask it, and no web page can."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from typing import Any

import aiohttp
import pytest

from raftreg.dataplane.sidecar import admin_server
from raftreg.dataplane.sidecar.admin import AdminRoutes
from raftreg.dataplane.sidecar.admin_server import CONNECTIONS_MAX, REQUEST_BYTES_MAX, AdminServer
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
        admin = AdminServer(AdminRoutes(told).respond, tasks)
        listening = bound("127.0.0.1", 0)
        port = int(listening.getsockname()[1])
        admin.open(listening)
        yield port
        await admin.close()


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("GET", "/ready", {}, 200),
        ("GET", "/ready?full=1", {}, 200),
        ("HEAD", "/", {}, 200),
        ("GET", "/config", {}, 503),
        ("GET", "/none", {}, 404),
        ("GET", "/drain", {}, 405),
        ("POST", "/ready", {}, 405),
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


def head(line: str, *headers: str) -> bytes:
    return "\r\n".join((f"{line} HTTP/1.1", "Host: localhost", *headers, "", "")).encode()


LAST = head("GET /ready", "Connection: close")


@asynccontextmanager
async def sent(port: int, data: bytes) -> AsyncIterator[asyncio.StreamReader]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        writer.write(data)
        yield reader


async def statuses(port: int, data: bytes) -> list[int]:
    """Return the statuses that arrive until the sidecar closes the connection."""
    async with sent(port, data) as reader:
        return list(map(int, re.findall(rb"HTTP/1.1 (\d+)", await reader.read())))


async def test_metrics_have_the_version_that_every_scraper_reads() -> None:
    async with opened(Told()) as port, sent(port, head("GET /metrics") + LAST) as reader:
        assert b"text/plain; version=0.0.4; charset=utf-8\r\n" in await reader.read()


EXCHANGES = {
    "HTTP/1.0": (b"GET /ready HTTP/1.0\r\n\r\n", [200]),
    "pipelined": (head("HEAD /") + head("GET /none") + LAST, [200, 404, 200]),
    "body": (
        head("POST /drain", "Content-Length: 2", "Expect: 100-continue") + b"{}" + LAST,
        [100, 202, 200],
    ),
    "upgrade": (head("GET /", "Connection: Upgrade", "Upgrade: h2c") + LAST, [200, 200]),
    "absolute target": (head("GET http://localhost/ready") + LAST, [200, 200]),
    "bad target": (head("GET http://[/") + LAST, [400, 200]),
    "TLS": (b"\x16\x03\x01", [400]),
    "bad chunk": (head("HEAD /", "Transfer-Encoding: chunked") + b"x\r\n", [400]),
    "long head": (b"GET /".ljust(REQUEST_BYTES_MAX, b"x"), [431]),
    "long body": (head("POST /drain", "Content-Length: 999999").ljust(REQUEST_BYTES_MAX), [413]),
}


@pytest.mark.parametrize(("data", "expected"), EXCHANGES.values(), ids=EXCHANGES)
async def test_unusual_requests_get_a_response(data: bytes, expected: list[int]) -> None:
    async with opened(Told()) as port:
        assert await statuses(port, data) == expected


async def test_a_slow_client_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admin_server, "REQUEST_S", 0.01)
    async with opened(Told()) as port:
        assert await statuses(port, b"GET /rea") == []


async def test_silent_clients_keep_out_neither_a_probe_nor_the_shutdown() -> None:
    async with AsyncExitStack() as stack:
        async with opened(Told()) as port:
            silent = [
                await stack.enter_async_context(sent(port, b"")) for _ in range(CONNECTIONS_MAX)
            ]
            assert await statuses(port, LAST) == [200]
            assert await silent[0].read() == b""
            assert not silent[1].at_eof()
        assert await silent[1].read() == b""


async def test_a_fault_of_a_route_is_status_500() -> None:
    told = Told()
    told.mesh = lambda: 1 / 0
    async with opened(told) as port:
        assert await statuses(port, head("GET /mesh") + LAST) == [500, 200]


async def test_a_long_response_is_completed_at_the_shutdown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admin_server, "SHUTDOWN_S", 60.0)
    told, page = Told(), b"x" * 20_000_000
    told.metrics = lambda: asyncio.sleep(0, page)
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks, opened(told) as port:
        reader = await stack.enter_async_context(sent(port, head("GET /metrics")))
        await reader.readuntil(b"\r\n\r\n")
        body = tasks.create_task(reader.read())
    assert len(body.result()) == len(page)
