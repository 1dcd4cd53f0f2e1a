"""Connections: order of responses, limits, slow, silent and disconnected clients, and the stop."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from raftreg.http.fastpath.connection import BUFFER_BYTES_MAX, REQUESTS_PER_TURN_MAX
from raftreg.http.fastpath.head import HEAD_BYTES_MAX
from raftreg.http.fastpath.router import BODY_BYTES_MAX
from tests.http.fastpath_server import QUIET_TURNS, FastpathServer, serving
from tests.support.waiting import eventually

HOT = b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n"
BLOCKED = b"GET /v1/kv/a?index=%d&wait=60s HTTP/1.1\r\nHost: x\r\n\r\n"
PLAIN = b"GET /v1/catalog/datacenters HTTP/1.1\r\nHost: x\r\n\r\n"
PUT = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1"
PUT_B = PUT.replace(b"/a", b"/b")


@pytest.fixture
async def fast() -> AsyncIterator[FastpathServer]:
    """A server with the fast path."""
    async with serving(fast_path=True, keepalive_s=8.0) as one:
        yield one


def _taken_by_aiohttp(one: FastpathServer) -> int:
    return one.listener.server.requests_count


async def test_a_connection_comes_back_to_the_fast_path(fast: FastpathServer) -> None:
    """After a request that aiohttp answered, hot ones are fast again."""
    client = fast.client()
    written = await client.send([HOT, PLAIN, HOT, HOT])
    assert written.count(b"HTTP/1.1 ") == 4
    assert _taken_by_aiohttp(fast) == 1


async def test_aiohttps_protocol_has_the_private_names(fast: FastpathServer) -> None:
    """The connection reads these attributes to see whether aiohttp waits for a request."""
    aiohttp = fast.listener.server()
    assert (aiohttp._waiter, len(aiohttp._messages), aiohttp._current_request) == (None, 0, None)


async def test_an_unclear_request_leaves_the_connection_to_aiohttp(fast: FastpathServer) -> None:
    """After it, the fast path can't know where requests begin."""
    chunked = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    client = fast.client()
    written = await client.send([HOT, chunked, b"1\r\n1\r\n0\r\n\r\n" + HOT, HOT])
    assert written.count(b"HTTP/1.1 200") == 3
    assert _taken_by_aiohttp(fast) == 3


async def test_a_head_without_end_is_left_to_aiohttp_in_time(fast: FastpathServer) -> None:
    """We hold no more than a head's limit; aiohttp has limits, and words, of its own."""
    client = fast.client()
    head = b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
    fields = b"".join(b"X-Field-%d: %b\r\n" % (n, b"v" * 80) for n in range(300))
    written = await client.send([head, fields])
    assert len(head + fields) > HEAD_BYTES_MAX
    assert b" 400 Bad Request" in written
    assert client.transport.closed


async def test_requests_behind_a_blocked_one_wait_in_a_bounded_buffer(fast: FastpathServer) -> None:
    """They are answered after it, in order; meanwhile reading stops."""
    client = fast.client()
    await client.send([PUT])
    index = fast.server.context.reads.state.index
    await client.send([BLOCKED % index])
    await client.send([PUT_B * (BUFFER_BYTES_MAX // len(PUT_B) + 1)])
    assert client.transport.written.count(b"HTTP/1.1 ") == 1
    assert not client.transport.reads
    await fast.client().send([PUT[:-1] + b"2"])
    await client.settle(20)
    assert client.transport.reads
    answers = client.transport.written.split(b"HTTP/1.1 200 OK")[1:]
    assert len(answers) == 3 + BUFFER_BYTES_MAX // len(PUT_B)
    assert b'"Key":"a"' in answers[1]
    assert all(answer.endswith(b"true") for answer in answers[2:])


async def test_a_client_that_does_not_read_gets_no_more_responses(fast: FastpathServer) -> None:
    """Its requests wait until it has read the responses."""
    client = fast.client()
    client.protocol.pause_writing()
    await client.send([HOT, HOT])
    assert not client.transport.written
    assert not client.transport.reads
    client.protocol.resume_writing()
    await client.settle(5)
    assert client.transport.written.count(b"HTTP/1.1 404") == 2
    assert client.transport.reads


@pytest.mark.parametrize("sent", [b"", b"GET /v1/kv/a HTTP/1.1\r\n", HOT, PLAIN, HOT + HOT[:9]])
async def test_a_connection_on_which_nothing_moves_is_closed(
    fast: FastpathServer, sent: bytes
) -> None:
    """An idle client, one that stops in the middle of a head, on either path; not before."""
    client = fast.client()
    await client.send([sent])
    fast.listener.sweep()
    fast.clock.advance(7.9)
    fast.listener.sweep()
    assert not client.transport.closed
    fast.clock.advance(0.2)
    fast.listener.sweep()
    assert client.transport.closed


async def test_a_slow_head_is_no_progress(fast: FastpathServer) -> None:
    """A client that sends single bytes is disconnected as soon as one that sends nothing."""
    client = fast.client()
    fast.listener.sweep()
    for byte in HOT[:10]:
        await client.send([bytes([byte])])
        fast.clock.advance(1.0)
        fast.listener.sweep()
    assert client.transport.closed


async def test_a_blocked_query_is_not_idle(fast: FastpathServer) -> None:
    """Its client waits for us, not we for it."""
    client = fast.client()
    await client.send([PUT, BLOCKED % fast.server.context.reads.state.index])
    await client.send([BLOCKED % fast.server.context.reads.state.index])
    for _ in range(4):
        fast.clock.advance(8.0)
        fast.listener.sweep()
    assert not client.transport.closed


async def test_a_disconnect_ends_a_blocking_query(fast: FastpathServer) -> None:
    """The query leaves the hub at once, and is counted with status 499."""
    client = fast.client()
    await client.send([PUT])
    await client.send([BLOCKED % fast.server.context.reads.state.index])
    assert fast.server.context.reads.hub.count == 1
    await client.leave()
    assert fast.server.context.reads.hub.count == 0
    (sample,) = (
        sample
        for family in fast.server.context.meter.collect()
        for sample in family.samples
        if sample.labels.get("code") == "499"
    )
    assert (sample.labels["route"], sample.value) == ("/v1/kv/{key}", 1)


async def test_watchers_over_the_limit_are_refused() -> None:
    """They get status 429 and keep the connection, as with aiohttp."""
    async with serving(fast_path=True, watchers_max=1) as one:
        first, second = one.client(), one.client()
        await first.send([PUT])
        index = one.server.context.reads.state.index
        await first.send([BLOCKED % index])
        written = await second.send([BLOCKED % index, HOT])
        assert written.startswith(b"HTTP/1.1 429 ")
        assert b"X-Raftreg-Error: too_many_watches\r\n" in written
        assert written.count(b"HTTP/1.1 ") == 2


async def test_both_paths_count_the_same() -> None:
    """The metrics have the same routes, methods and codes."""

    async def counted(*, fast_path: bool) -> dict[tuple[str, ...], float]:
        async with serving(fast_path=fast_path) as one:
            gone = b"GET /v1/kv/a?dc=mars HTTP/1.1\r\nHost: x\r\n\r\n"
            health = b"GET /v1/health/service/web?passing HTTP/1.1\r\nHost: x\r\n\r\n"
            await one.client().send([HOT, PUT, HOT, gone, PLAIN, health, health])
            return {
                tuple(sample.labels.values()): sample.value
                for family in one.server.context.meter.collect()
                for sample in family.samples
                if sample.name != "raftreg_http_request_duration_seconds_sum"
            }

    by_fast, by_aiohttp = await counted(fast_path=True), await counted(fast_path=False)
    assert {key: n for key, n in by_fast.items() if len(key) == 3} == {
        key: n for key, n in by_aiohttp.items() if len(key) == 3
    }


# -- over real sockets -------------------------------------------------------------------------


async def _connect(one: FastpathServer) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection("127.0.0.1", one.server.port)


async def _close(writer: asyncio.StreamWriter) -> None:
    writer.close()
    await writer.wait_closed()


async def test_a_client_may_send_its_end_with_its_requests(fast: FastpathServer) -> None:
    """Half-closed: what it asked for is answered, then the connection ends."""
    reader, writer = await _connect(fast)
    writer.write(HOT + PUT + HOT)
    writer.write_eof()
    answers = await reader.read()
    assert answers.count(b"HTTP/1.1 ") == 3
    await _close(writer)


async def test_the_end_of_input_ends_a_blocking_query(fast: FastpathServer) -> None:
    """A client that only stops sending looks like one that has disconnected."""
    reader, writer = await _connect(fast)
    writer.write(PUT)
    await reader.readuntil(b"true")
    writer.write(BLOCKED % fast.server.context.reads.state.index)
    await eventually(lambda: fast.server.context.reads.hub.count == 1)
    writer.write_eof()
    assert await reader.read() == b""
    await eventually(lambda: fast.server.context.reads.hub.count == 0)
    await _close(writer)


async def test_a_stop_answers_waiting_clients(fast: FastpathServer) -> None:
    """Blocking queries get a response, and idle connections are closed.

    The stop takes no longer.
    """
    waiting, to_waiting = await _connect(fast)
    idle, to_idle = await _connect(fast)
    to_waiting.write(PUT)
    await waiting.readuntil(b"true")
    to_waiting.write(BLOCKED % fast.server.context.reads.state.index)
    to_idle.write(HOT)
    await idle.readuntil(b"]")
    await eventually(lambda: fast.server.context.reads.hub.count == 1)
    await fast.server.stop()
    last = await waiting.read()
    assert last.startswith(b"HTTP/1.1 5")
    assert b"this server is stopping" in last
    assert await idle.read() == b""
    for writer in (to_waiting, to_idle):
        await _close(writer)


async def test_a_large_response_reaches_a_slow_client(fast: FastpathServer) -> None:
    """Responses larger than all buffers arrive complete, several on one connection."""
    value = b"v" * 500_000
    head = b"PUT /v1/kv/large HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(value)
    reader, writer = await _connect(fast)
    writer.write(head + value)
    await reader.readuntil(b"true")
    writer.write(b"GET /v1/kv/large?raw HTTP/1.1\r\nHost: x\r\n\r\n" * 8)
    for _ in range(8):
        answer = await reader.readuntil(b"\r\n\r\n")
        assert b"Content-Length: 500000\r\n" in answer
        assert await reader.readexactly(len(value)) == value
    await _close(writer)


# -- faults that were found by attack ----------------------------------------------------------


@pytest.mark.parametrize("missing", [1, 60])
async def test_the_largest_body_can_come_in_pieces(fast: FastpathServer, missing: int) -> None:
    """Reading does not pause before the last bytes have arrived."""
    head = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % BODY_BYTES_MAX
    client = fast.client()
    await client.send([head, b"v" * (BODY_BYTES_MAX - missing)])
    assert client.transport.reads
    assert (await client.send([b"v" * missing])).endswith(b"true")


@pytest.mark.parametrize("end", ["connection", "input"])
async def test_a_disconnect_during_the_confirmation(fast: FastpathServer, end: str) -> None:
    """A read whose client has left does not begin to block afterwards."""
    client = fast.client()
    await client.send([PUT])
    client.protocol.data_received(BLOCKED % fast.server.context.reads.state.index)
    if end == "connection":
        client.transport.close()
    else:
        assert client.protocol.eof_received()
    await client.settle(QUIET_TURNS)
    assert fast.server.context.reads.hub.count == 0
    assert client.transport.closed
    assert client.transport.written.count(b"HTTP/1.1 ") == 1


CHUNKED = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n1\r\n"


async def test_a_connection_in_use_is_kept_by_aiohttp(fast: FastpathServer) -> None:
    """Each request counts as movement, also where aiohttp alone knows what a request is."""
    client = fast.client()
    for _ in range(20):
        await client.send([CHUNKED + b"0\r\n\r\n"])
        fast.clock.advance(1.0)
        fast.listener.sweep()
    assert not client.transport.closed


@pytest.mark.parametrize(
    "head", [CHUNKED, b"PUT /v1/kv/a?cas=0 HTTP/1.1\r\nHost: x\r\nContent-Length: 65536\r\n\r\n"]
)
@pytest.mark.parametrize("drop", [b"", b"1\r\n1\r\n"])
async def test_a_slow_body_is_no_progress(fast: FastpathServer, head: bytes, drop: bytes) -> None:
    """A client that sends almost nothing is disconnected after a limited time."""
    client = fast.client()
    await client.send([head])
    for _ in range(12):
        fast.listener.sweep()
        fast.clock.advance(1.0)
        await client.send([drop] if drop else [])
    fast.listener.sweep()
    assert client.transport.closed


async def test_a_slow_body_that_keeps_coming_is_waited_for(fast: FastpathServer) -> None:
    """A large one may take longer than an idle connection may live."""
    head = b"PUT /v1/kv/a?cas=0 HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n"
    client = fast.client()
    await client.send([head])
    for _ in range(20):
        await client.send([b"v" * 5000])
        fast.listener.sweep()
        fast.clock.advance(4.0)
        assert not client.transport.closed
    assert client.transport.written.endswith(b"true")


@pytest.mark.parametrize("ended", [False, True])
async def test_a_flood_of_requests_leaves_others_their_turn(
    fast: FastpathServer, *, ended: bool
) -> None:
    """All are answered in the end, also if the client has sent its end, and none is lost."""
    client = fast.client()
    many = 20 * REQUESTS_PER_TURN_MAX
    client.protocol.data_received(HOT.replace(b"/a", b"/a?stale") * many)
    assert client.transport.written.count(b"HTTP/1.1 404") <= REQUESTS_PER_TURN_MAX
    if ended:
        assert client.protocol.eof_received()
    await client.settle(QUIET_TURNS)
    assert client.transport.written.count(b"HTTP/1.1 404") == many
    assert client.transport.reads
    assert client.transport.closed is ended
