"""Server with a fixed response: `python -m bench.responder HOST BODY`.

It shows the highest rate that the generator and the kernel reach, which limits every other rate.
Behind proxies it stands for a service, and BODY identifies the instance. It prints its ports, HTTP
then DNS, and ends when its standard input is closed.
"""

import asyncio
import sys
from typing import cast

_ANSWER = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%b"
#: Flags and counts: a response, authoritative, with one answer record.
_DNS_HEAD = b"\x84\x00\x00\x01\x00\x01\x00\x00\x00\x00"
_DNS_RECORD = b"\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x00\x00\x04\x7f\x00\x00\x01"


class FixedHttp(asyncio.Protocol):
    """Sends the same response for all received data.

    Args:
        body: Body of the response.
    """

    def __init__(self, body: bytes) -> None:
        self._answer = _ANSWER % (len(body), body)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self._transport = cast(asyncio.Transport, transport)  # uvloop's class is not a subclass

    def data_received(self, data: bytes) -> None:
        """Send the response."""
        self._transport.write(self._answer)


class _Dns(asyncio.DatagramProtocol):
    """Sends the same record for every query."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, addr: tuple[str | object, int]) -> None:
        self._transport.sendto(data[:2] + _DNS_HEAD + data[12:] + _DNS_RECORD, addr)


async def serve(host: str, body: bytes) -> None:
    """Serve until standard input is closed."""
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: FixedHttp(body), host, 0)
    datagrams, _ = await loop.create_datagram_endpoint(_Dns, (host, 0))
    ports = (server.sockets[0].getsockname()[1], datagrams.get_extra_info("sockname")[1])
    print(*ports, flush=True)
    ended = asyncio.Event()
    loop.add_reader(sys.stdin.fileno(), ended.set)
    await ended.wait()


def main() -> None:
    """Serve on the given address."""
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        runner.run(serve(sys.argv[1], sys.argv[2].encode()))


def _loop_factory() -> type[asyncio.AbstractEventLoop]:
    """Return uvloop's event loop if it is installed, else asyncio's own."""
    try:
        import uvloop  # noqa: PLC0415  # only this process needs it
    except ImportError:
        return asyncio.SelectorEventLoop
    return uvloop.Loop


if __name__ == "__main__":
    main()
