"""Child processes of a benchmark: the load generator, and servers with a fixed response."""

import asyncio
import contextlib
import os
import sys
from collections.abc import AsyncIterator

import msgspec

from bench.failure import BenchFailure
from bench.generator.jobs import AnyJob
from raftreg_cli.supervise import die_with_parent

_ERROR_CHARS = 2000
START_S_MAX = 20.0


async def generate[T](
    job: AnyJob, tally: type[T], cores: list[int] | None = None, turn: asyncio.Lock | None = None
) -> T:
    """Run a job in the load generator; return its result.

    Args:
        job: The job.
        tally: Type of its result.
        cores: Cores on which the generator may run; None: all.
        turn: Held during each turn of a job that takes turns.

    Raises:
        BenchFailure: The generator failed; the text has its error output.
    """
    return await run_module("bench.generator", job, tally, cores, turn)


async def run_module[T](
    module: str,
    job: msgspec.Struct,
    result: type[T],
    cores: list[int] | None = None,
    turn: asyncio.Lock | None = None,
) -> T:
    """Run a module that reads a job from stdin and writes its result to stdout; see `generate`."""
    process = await asyncio.create_subprocess_exec(
        *die_with_parent.command([sys.executable, "-m", module]),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        start_new_session=True,
    )
    try:
        if cores is not None:
            os.sched_setaffinity(process.pid, cores)
        text, first = msgspec.json.encode(job) + b"\n", b""
        if turn is not None:
            text, first = b"", await _give_turns(process, text, turn)
        output, errors = await process.communicate(text)
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode != 0:
        said = errors.decode("utf-8", "replace")[-_ERROR_CHARS:]
        raise BenchFailure(f"the load generator failed: {job}\n{said}")
    return msgspec.json.decode(first + output, type=result)


async def _give_turns(process: asyncio.subprocess.Process, job: bytes, turn: asyncio.Lock) -> bytes:
    """Send a job, and answer each `bursts.wait_for_turn`. Return the first byte of the result."""
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(job)
    byte = await process.stdout.read(1)
    while byte == b"\n":
        async with turn:
            process.stdin.write(b"\n")
            byte = await process.stdout.read(1)
    return byte


class Responder(msgspec.Struct, frozen=True):
    """A running server with a fixed response.

    Attributes:
        host: Its address.
        http_port, dns_port: Its ports.
        process: The process.
    """

    host: str
    http_port: int
    dns_port: int
    process: asyncio.subprocess.Process

    @property
    def http(self) -> str:
        """Its HTTP address, host:port."""
        return f"{self.host}:{self.http_port}"

    async def kill(self) -> None:
        """Send SIGKILL, unless it has ended, and wait."""
        if self.process.returncode is None:
            self.process.kill()
        await self.process.wait()


@contextlib.asynccontextmanager
async def responder(host: str, body: str = "x" * 300) -> AsyncIterator[Responder]:
    """Run a server with a fixed response while the block runs.

    Args:
        host: Address to listen on; the system chooses the ports.
        body: Body of its HTTP responses.

    Raises:
        BenchFailure: It does not start.
    """
    process = await asyncio.create_subprocess_exec(
        *die_with_parent.command([sys.executable, "-m", "bench.responder", host, body]),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        start_new_session=True,
    )
    try:
        assert process.stdout is not None
        async with asyncio.timeout(START_S_MAX):
            line = await process.stdout.readline()
        if not line:
            raise BenchFailure("the bare responder does not start")
        http_port, dns_port = map(int, line.split())
        yield Responder(host, http_port, dns_port, process)
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
