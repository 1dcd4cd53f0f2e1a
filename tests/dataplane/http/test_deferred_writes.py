"""While other calls are open, writes wait for the end of the loop's turn. Much can happen first."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from raftreg.mesh.types import Call
from tests.dataplane.http.memory import OK, Connections, answers, requests

GET = b"GET /x HTTP/1.1\r\nHost: api\r\n\r\n"


@asynccontextmanager
async def busy() -> AsyncIterator[Connections]:
    """Yield a proxy that has another open call; at the end, no further call may be open."""
    async with asyncio.TaskGroup() as tasks:
        made = Connections(tasks)
        mesh = made.proxy._engine.outbound
        mesh.begin("api", Call(method="GET"), made.proxy.now())
        yield made
        made.end()
        assert mesh.calls == 1


async def answered(made: Connections, sent: bytes = GET) -> None:
    """Forward a request and receive its response, which is not written yet."""
    made.ask([sent], answer=b"")
    assert not made.instance.written
    await asyncio.sleep(0)
    assert [each.first for each in requests(bytes(made.instance.written))] == ["GET /x"]
    made.instance.written.clear()
    made.instance.protocol.data_received(OK)
    assert not made.caller.written


async def test_responses_keep_their_order() -> None:
    """The refusal of a pipelined request does not overtake the response before it."""
    async with busy() as made:
        await answered(made)
        made.ask([b"GET / HTTP/1.1\r\n\r\n"], answer=b"")
        await asyncio.sleep(0)
        assert [each.first for each in answers(bytes(made.caller.written))] == ["200", "400"]


async def test_proxy_retires_before_the_response_is_written() -> None:
    async with busy() as made:
        await answered(made)
        made.proxy.retire()
        await asyncio.sleep(0)
        (response,) = answers(bytes(made.caller.written))
        assert (("connection", "close") in response.headers, response.body) == (True, b"ok")
        assert made.caller.closed


async def test_client_leaves_before_the_response_is_written() -> None:
    """A write to a transport that has ended raises an error in uvloop."""
    async with busy() as made:
        await answered(made)
        made.end()
        writes: list[bytes] = []
        vars(made.caller)["write"] = writes.append
        await asyncio.sleep(0)
        assert writes == []


async def test_client_leaves_before_the_request_is_written() -> None:
    async with busy() as made:
        made.ask([GET], answer=b"")
        made.end()
        await asyncio.sleep(0)
        assert not made.instance.written
        assert not made.instance.closed


async def test_time_is_over_before_the_request_is_written() -> None:
    """That is a timeout, and no failure to connect, for which the instance would be blamed."""
    async with busy() as made:
        made.ask([b"POST /x HTTP/1.1\r\nHost: api\r\n\r\n"], answer=b"")
        made.caller.protocol.active.deadline_reached()
        await asyncio.sleep(0)
        assert [each.first for each in answers(bytes(made.caller.written))] == ["504"]
        assert not made.instance.written
