"""`python -m bench.busy_host`: read a `FloodJob`, send its flood, and print the outcomes."""

import asyncio
import contextlib
import re
import socket
import sys
from collections import Counter

import msgspec
import uvloop

from bench.busy_host.floods import FLOODS, INDEX, FloodJob
from bench.generator.http_response import CHUNKED, body_bytes

RETRY_S = 1.0
_PIECE_BYTES = 64 * 1024
_INDEX = re.compile(rb"X-Consul-Index: (\d+)")


class Flooder:
    """Sends a flood. `outcomes` counts the responses by status, and the lost connections."""

    def __init__(self, job: FloodJob) -> None:
        self._job, self._flood = job, FLOODS[job.name]
        self.outcomes: Counter[str] = Counter()

    async def run(self) -> None:
        """Send for the time of the job. Then all connections end at once."""
        requests = [self._flood.request(n) for n in range(self._job.connections)]
        send = self._by_udp if self._flood.transport == "udp" else self._by_tcp
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._job.seconds), asyncio.TaskGroup() as tasks:
                for request in requests:
                    tasks.create_task(send(request))
                    await asyncio.sleep(0)

    async def _by_udp(self, query: bytes) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.connect((self._job.host, self._job.port))
            while True:
                sock.send(query)
                try:
                    async with asyncio.timeout(RETRY_S):
                        await asyncio.get_running_loop().sock_recv(sock, 512)
                    self.outcomes["answered"] += 1
                except TimeoutError:
                    self.outcomes["late"] += 1

    async def _by_tcp(self, request: bytes) -> None:
        while True:
            try:
                reader, writer = await asyncio.open_connection(self._job.host, self._job.port)
                try:
                    await self._converse(request, reader, writer)
                finally:
                    writer.transport.abort()
            except OSError, EOFError, RuntimeError:  # uvloop's error for a closed transport
                self.outcomes["closed"] += 1
                await asyncio.sleep(RETRY_S)

    async def _converse(
        self, request: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        index, is_last = b"1", False
        while not is_last:
            writer.write(request.replace(INDEX.encode(), index))
            for _ in range(self._flood.responses):
                if found := _INDEX.search(await self._response(reader)):
                    index = found[1]
            is_last = request.endswith(b"close\r\n\r\n")

    async def _response(self, reader: asyncio.StreamReader) -> bytes:
        """Read and count a response, and return its head. A stream is read until it breaks."""
        if self._flood.transport == "tcp":
            await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
            self.outcomes["answered"] += 1
            return b""
        head = await reader.readuntil(b"\r\n\r\n")
        self.outcomes[head[9:12].decode()] += 1
        length = body_bytes(head, len(head))
        while length == CHUNKED:
            await reader.readexactly(_PIECE_BYTES)
        await reader.readexactly(length)
        return head


if __name__ == "__main__":
    flooder = Flooder(msgspec.json.decode(sys.stdin.readline(), type=FloodJob))
    uvloop.run(flooder.run())
    sys.stdout.buffer.write(msgspec.json.encode(dict(flooder.outcomes)))
