"""Requests that the fast path sends to a server follow the rules of all other requests."""

import asyncio
import re
from contextlib import AsyncExitStack, asynccontextmanager
from unittest.mock import Mock

import pytest

from raftreg.config import HttpLimits
from raftreg.errors import InvalidRequest, UnknownOutcome
from raftreg.http.fastpath.responses import PreparedResponse
from raftreg.remote.forwarding.first_attempts import ForwardingClient, ShortRequest
from raftreg.remote.forwarding.forwarder import Forwarder
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")

READ = ShortRequest("GET", "/v1/kv/k", ())
WRITE = ShortRequest("PUT", "/v1/kv/k?cas=1", (), b"value")
CLOSE = None


def response(body=b"first", status=200, head=b""):
    prepared = PreparedResponse(body, status, b"text/plain", head)
    return prepared.at(b"Date: Thu, 01 Jan 2026 00:00:00 GMT\r\n", 7) + prepared.tail


NO_LEADER = response(b"No cluster leader", 500, b"X-Raftreg-Error: no_leader\r\n")


class Server:
    """Answers each request by its steps: bytes to send, seconds to wait, or `CLOSE`."""

    def __init__(self):
        self.steps = [response(b"second")]
        self.requests = []
        self.tasks = []

    async def serve(self, reader, writer):
        """Serve a connection."""
        self.tasks.append(asyncio.current_task())
        try:
            while data := await reader.read(1 << 20):
                self.requests.append(data)
                for step in self.steps:
                    if step is CLOSE:
                        return
                    if isinstance(step, bytes):
                        writer.write(step)
                    else:
                        await asyncio.sleep(step)
        except OSError, asyncio.CancelledError:
            pass
        finally:
            writer.close()

    @property
    def ids(self):
        """The request ids that have arrived."""
        return re.findall(rb"Request-Id: (\S+)", b"".join(self.requests))


@asynccontextmanager
async def forwarding(*steps):
    """Yield a forwarder with an idle connection to the first of two servers, and these."""
    first, second = Server(), Server()
    async with AsyncExitStack() as stack:
        for server in (first, second):
            listener = await asyncio.start_server(server.serve, "127.0.0.1", 0)
            stack.callback(listener.close)
            server.url = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        client = await stack.enter_async_context(ForwardingClient([first.url, second.url]))
        client.prefer(first.url)
        await client.request("GET", "/")
        first.steps, first.requests = steps, []

        def steer(client, _datacenter="", *, again=True):
            if again:
                client.prefer(second.url)

        current = Mock(address=second.url, reads={}, steer=steer)
        yield Forwarder(client, client, current, HttpLimits(), "h"), first, second
        assert not client._transport.pool._busy
        assert not client._ids._awaited
        assert not client._waiting
    for task in (*first.tasks, *second.tasks):
        task.cancel()
    await asyncio.gather(*first.tasks, *second.tasks)


async def send(forwarder, request, meanwhile=lambda: None):
    """Return the body of the response, and whether it needed no more than the first attempt."""
    ended = asyncio.get_running_loop().create_future()
    with forwarder.begin(request, ended.set_result) as attempt:
        meanwhile()
        await ended
        return (attempt.response or await forwarder.finish(attempt)).body, bool(attempt.response)


@pytest.mark.parametrize("request_", [READ, WRITE])
@pytest.mark.parametrize(
    ("steps", "is_plain"),
    [
        ([response()], True),
        ([response(status=404)], True),
        ([response()[:-2], 0.001, b"st"], True),
        ([response()[:20], 0.001, response()[20:]], False),
        ([1.0, response()], False),
        ([response()[:-2], 1.0, b"st"], False),
        ([response(status=403)], False),
        ([response(head=b"Connection: close\r\n"), CLOSE], False),
        ([response() + response(b"unasked")], False),
        ([b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n0\r\n\r\n"], False),
    ],
)
async def test_a_request_is_sent_once_however_its_response_arrives(request_, steps, is_plain):
    async with forwarding(*steps) as (forwarder, first, second):
        for _ in range(3):
            assert await send(forwarder, request_) == (b"first", is_plain)
        assert (len(first.requests), second.requests) == (3, [])


@pytest.mark.parametrize("request_", [READ, WRITE])
@pytest.mark.parametrize(
    "steps", [[CLOSE], [], [NO_LEADER], [response()[:-2]], [response()[:-2], CLOSE], [b"nonsense"]]
)
async def test_a_failed_attempt_is_repeated_elsewhere_with_its_id(request_, steps):
    async with forwarding(*steps) as (forwarder, first, second):
        assert await send(forwarder, request_) == (b"second", False)
        assert first.ids == second.ids
        assert len(first.ids) == (request_ is WRITE)
        assert await send(forwarder, request_) == (b"second", True)


@pytest.mark.parametrize(("delay_s", "is_plain"), [(0.3, True), (1.0, False)])
async def test_an_attempt_waits_longer_while_others_get_responses(delay_s, is_plain):
    async with (
        forwarding(delay_s, response()) as (forwarder, first, _),
        asyncio.TaskGroup() as tasks,
    ):
        slow = tasks.create_task(send(forwarder, READ))
        await asyncio.sleep(0.001)
        first.steps = [0.005, response(b"other")]
        while not slow.done():
            await send(forwarder, READ)
        assert slow.result() == (b"first", is_plain)


async def test_a_lost_write_has_an_unknown_outcome_even_if_its_server_was_removed():
    async with forwarding(CLOSE) as (forwarder, _, second):
        second.steps = [NO_LEADER]
        with pytest.raises(UnknownOutcome):
            await send(forwarder, WRITE, lambda: forwarder._client.use([second.url]))


async def test_a_removed_server_gets_no_request():
    async with forwarding(response()) as (forwarder, _, second):
        forwarder._client.use([second.url])
        assert await send(forwarder, READ) == (b"second", False)


@pytest.mark.parametrize(("age_ms", "body"), [(999, b"first"), (2000, b"first"), (4000, b"second")])
async def test_old_data_is_read_again_at_the_current_server(age_ms, body):
    async with forwarding(response(head=b"X-Consul-LastContact: %d\r\n" % age_ms)) as (
        forwarder,
        *_,
    ):
        assert (await send(forwarder, READ))[0] == body


@pytest.mark.parametrize("after_s", [0.0, 0.5])
async def test_the_response_to_a_cancelled_request_reaches_no_other_one(after_s):
    async with forwarding(1.0, response(b"late")) as (forwarder, first, _):
        async with asyncio.TaskGroup() as tasks:
            sending = tasks.create_task(send(forwarder, WRITE))
            await eventually(lambda: first.requests)
            await asyncio.sleep(after_s)
            sending.cancel()
        first.steps = [response()]
        assert await send(forwarder, READ) == (b"first", False)


async def test_a_line_break_in_a_default_token_is_not_sent():
    async with forwarding(response()) as (forwarder, first, _):
        with pytest.raises(InvalidRequest):
            await send(
                forwarder, ShortRequest("GET", "/v1/kv/k", (("X-Consul-Token", "a\r\nB: c"),))
            )
        assert not first.requests
