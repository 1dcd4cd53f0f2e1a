"""A minimal HTTP client for probes, which accepts responses that break the standard.

Other clients refuse a response with two lengths, a long header or a broken chunk, since two readers
could disagree about where it ends. A probe reads one response and closes the connection, so only
the status matters. Consul's agent accepts such responses, too.
"""

import asyncio
import contextlib
import ssl
import zlib
from collections.abc import Callable

import msgspec
from yarl import URL

from raftreg.runtime import resolver
from raftreg_agent.checks.runners import hang_up

HEAD_BYTES_MAX = 1 << 18
_WITHOUT_BODY = frozenset({204, 304})


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A request of a probe.

    Attributes:
        headers: Header lines besides `Host`, `Connection` and `Content-Length`.
        tls: Returns the TLS context; called only for https.
        server_name: Name that the certificate must have; "" for the URL's host.
    """

    url: URL
    method: str
    headers: list[tuple[str, str]]
    body: bytes
    tls: Callable[[], ssl.SSLContext]
    server_name: str = ""


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """A response. Header names are in lower case; of equal names the first line is kept."""

    status: int
    reason: str
    headers: dict[str, str]
    body: bytes


async def exchange(request: Request, *, deadline_s: float, body_bytes_max: int) -> Answer:
    """Send a request over a new connection and read the response.

    Args:
        request: The request.
        deadline_s: Time limit, as time of the event loop. A body that is incomplete by then, or
            breaks off, is returned as far as it arrived.
        body_bytes_max: Largest number of bytes of the body to read.

    Raises:
        TimeoutError: There was no complete head in time.
        OSError: The connection or TLS failed.
        ValueError: The URL has no host, or the response is not HTTP.
    """
    url = request.url
    if not url.raw_host or url.port is None:
        raise ValueError("the URL has no host")
    secure = url.scheme == "https"
    async with asyncio.timeout_at(deadline_s):
        reader, writer = await resolver.open_streams(
            url.raw_host,
            url.port,
            limit=HEAD_BYTES_MAX,
            ssl=request.tls() if secure else None,
            server_hostname=(request.server_name or url.raw_host) if secure else None,
        )
    try:
        async with asyncio.timeout_at(deadline_s):
            writer.write(_head(request) + request.body)
            await writer.drain()
            status, reason, headers = await _read_head(reader)
        body = bytearray()
        if request.method != "HEAD" and status not in _WITHOUT_BODY:
            with contextlib.suppress(OSError, ValueError, EOFError):  # TimeoutError is an OSError
                async with asyncio.timeout_at(deadline_s):
                    await _read_body(reader, headers, body, body_bytes_max)
    finally:
        await hang_up(writer)
    text = _unpacked(bytes(body), headers.get("content-encoding", ""), body_bytes_max)
    return Answer(status=status, reason=reason, headers=headers, body=text)


def _head(request: Request) -> bytes:
    lines = [f"{request.method} {request.url.raw_path_qs} HTTP/1.1"]
    if not any(name.lower() == "host" for name, _ in request.headers):
        lines.append(f"Host: {request.url.host_port_subcomponent}")
    lines += [f"{name}: {value}" for name, value in request.headers]
    if request.body or request.method not in {"GET", "HEAD"}:
        lines.append(f"Content-Length: {len(request.body)}")
    lines += ["Connection: close", "", ""]
    return "\r\n".join(lines).encode()


async def _read_head(reader: asyncio.StreamReader) -> tuple[int, str, dict[str, str]]:
    """Read status, reason and headers; skip interim responses (1xx)."""
    while True:
        parts = (await reader.readline()).decode("latin-1").split(None, 2)
        if len(parts) < 2 or not parts[0].startswith("HTTP/") or not parts[1].isdecimal():
            raise ValueError("the answer is not HTTP" if parts else "closed without an answer")
        headers: dict[str, str] = {}
        size = 0
        while line := (await reader.readline()).strip():
            size += len(line)
            if size > HEAD_BYTES_MAX:
                raise ValueError(f"the answer's head is longer than {HEAD_BYTES_MAX} bytes")
            name, _, value = line.decode("latin-1").partition(":")
            headers.setdefault(name.strip().lower(), value.strip())
        if not 100 <= int(parts[1]) < 200:
            return int(parts[1]), parts[2].strip() if len(parts) > 2 else "", headers


async def _read_body(
    reader: asyncio.StreamReader, headers: dict[str, str], body: bytearray, size_max: int
) -> None:
    """Read at most `size_max` bytes into `body`, which keeps the part that arrived before an error.

    Raises:
        EOFError: The connection ended first. Without a length that is the normal end.
        OSError, ValueError: The connection failed, or a chunk is malformed.
    """
    if "chunked" in headers.get("transfer-encoding", "").lower():
        while (size := int((await reader.readline()).partition(b";")[0], 16)) > 0:
            await _read(reader, body, min(size, size_max - len(body)))
            if len(body) >= size_max:
                return
            await reader.readline()
        return
    length = headers.get("content-length", "")
    await _read(reader, body, min(int(length), size_max) if length.isdecimal() else size_max)


async def _read(reader: asyncio.StreamReader, body: bytearray, size: int) -> None:
    until = len(body) + size
    while len(body) < until:
        data = await reader.read(until - len(body))
        if not data:
            raise EOFError
        body += data


def _unpacked(body: bytes, encoding: str, size_max: int) -> bytes:
    """Decompress the body: some services compress although the request forbids it."""
    if not body or encoding.lower() in {"", "identity"}:
        return body
    try:
        return zlib.decompressobj(wbits=32 + zlib.MAX_WBITS).decompress(body, size_max)
    except zlib.error:
        return f"({len(body)} bytes, compressed: {encoding[:32]})".encode()
