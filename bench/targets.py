"""Targets of HTTP requests: a running proxy in front of a backend, or the backend itself."""

import asyncio
import contextlib
import socket
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import aiohttp
import msgspec
import psutil

from bench.children import responder
from bench.failure import BenchFailure, check_running
from bench.proxies import BACKEND, BODY_BYTES, Proxy
from raftreg_cli.demo.cluster import Process

#: A loopback address on which no other program requests ports.
HOST = "127.9.255.1"
#: Name of the backend as a target.
ALONE = "no proxy"
READY_S_MAX = 30.0
STOP_S_MAX = 5.0
_PAUSE_S = 0.02


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """A running HTTP server.

    Attributes:
        name: Name for the report.
        address: host:port.
        pid: Id of its first process.
    """

    name: str
    address: str
    pid: int

    def cpu_s(self) -> float:
        """Return the CPU seconds that it has used so far, including its child processes."""
        first = psutil.Process(self.pid)
        times = [one.cpu_times() for one in (first, *first.children(recursive=True))]
        return float(sum(one.user + one.system for one in times))


@contextlib.asynccontextmanager
async def proxied(proxy: Proxy, parent: Path | None, backend: str) -> AsyncIterator[Target]:
    """Run a proxy in front of a backend while the block runs.

    Args:
        proxy: An installed proxy.
        parent: Parent of the directory for its files; None: that of temporary files.
        backend: host:port.

    Raises:
        BenchFailure: It does not respond.
    """
    address = free_address()
    with files(parent) as directory:
        command = proxy.command(directory, address, backend)
        process = Process(proxy.name, command, directory / "log")
        try:
            await process.start()
            await until_answers(address, process)
            yield Target(name=proxy.title(), address=address, pid=process.pid)
        finally:
            await process.stop(STOP_S_MAX)


@contextlib.asynccontextmanager
async def backend(parent: Path | None) -> AsyncIterator[Target]:
    """Run a backend that responds with 1 KiB from memory: nginx, or `bench.responder` without it.

    Raises:
        BenchFailure: It does not respond.
    """
    if BACKEND.find() is not None:
        async with proxied(BACKEND, parent, "none:0") as target:
            yield msgspec.structs.replace(target, name=ALONE)
        return
    async with responder(HOST, "x" * BODY_BYTES) as one:
        yield Target(name=ALONE, address=one.http, pid=one.process.pid)


@contextlib.contextmanager
def files(parent: Path | None) -> Iterator[Path]:
    """Yield a temporary directory; see `proxied` for `parent`."""
    with tempfile.TemporaryDirectory(prefix="raftreg-bench-", dir=parent) as name:
        yield Path(name)


def free_address() -> str:
    """Return a host:port on which nothing listens."""
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return f"{HOST}:{probe.getsockname()[1]}"


async def until_answers(address: str, process: Process) -> None:
    """Wait for the first response with status 200.

    Args:
        address: host:port, and a path if it matters.
        process: The process that listens there.

    Raises:
        BenchFailure: There is none within `READY_S_MAX`, or the process has ended.
    """
    deadline_s = time.perf_counter() + READY_S_MAX
    async with aiohttp.ClientSession() as session:
        while time.perf_counter() < deadline_s:
            await check_running(process)
            with contextlib.suppress(aiohttp.ClientError, TimeoutError):
                async with session.get(f"http://{address}") as answer:
                    if answer.status == 200:
                        return
            await asyncio.sleep(_PAUSE_S)
    raise BenchFailure(f"{process.name} does not answer at {address}\n{process.log_tail()}")
