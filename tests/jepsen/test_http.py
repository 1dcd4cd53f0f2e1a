"""The real client: what an answer, or the lack of one, means."""

import asyncio
import re
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import cast

import dns.flags
import dns.message
import dns.rrset
import pytest

import raftreg.core
from jepsen_like.client import DEFINITE_ERRORS, NoResponse, NotSent, Response, outcome
from jepsen_like.history import Type
from jepsen_like.http import Endpoint, HttpClient
from raftreg import errors
from raftreg.core.results import Refused
from raftreg.errors import RaftregError
from raftreg.http import error_responses
from raftreg.http.overload import signs as overload_signs
from raftreg.server.writes import RefusedByRules
from tests.jepsen.workload_rig import registry
from tests.support.ports import free_port
from tests.support.streams import stream_server

HOST = "127.0.0.1"
Respond = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
OK = b"HTTP/1.1 200 OK\r\nX-Consul-Index: 7\r\n"


class Peer:
    """What listens, and what came."""

    def __init__(self) -> None:
        self.requests: list[bytes] = []
        self.client = HttpClient({})


@asynccontextmanager
async def peer(respond: Respond, **limits: float) -> AsyncIterator[Peer]:
    """Something that answers HTTP as it likes; the client knows it as "n1"."""
    found = Peer()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        found.requests.append(await reader.readuntil(b"\r\n\r\n"))
        try:
            await respond(reader, writer)
        finally:
            writer.close()

    async with stream_server(serve, HOST) as port:
        endpoints = {"n1": Endpoint(HOST, port)}
        async with HttpClient(endpoints, **limits) as client:  # type: ignore[arg-type]
            found.client = client
            yield found


def _sends(data: bytes) -> Respond:
    async def respond(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(data)
        await writer.drain()

    return respond


async def _says_nothing(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
    await reader.read()  # until the client gives up


async def test_an_answer_comes_as_it_was_sent() -> None:
    """Status, headers in lower case, the whole body; a flag of the query has no `=`."""
    async with peer(_sends(OK + b"Content-Length: 2\r\n\r\nhi")) as found:
        params = {"recurse": "", "cas": "3"}
        answer = await found.client.request("n1", "PUT", "/v1/kv/a%2Fb", params=params, body=b"x")
    assert (answer.status, answer.body, answer.index) == (200, b"hi", 7)
    assert found.requests[0].startswith(b"PUT /v1/kv/a%2Fb?recurse&cas=3 HTTP/1.1\r\n")


async def test_a_refused_connection_means_that_nothing_was_sent() -> None:
    """The request has no effect if there is no listener."""
    async with HttpClient({"n1": Endpoint(HOST, free_port())}) as client:
        with pytest.raises(NotSent):
            await client.request("n1", "PUT", "/v1/kv/a")
        with pytest.raises(NotSent):
            async with client.stream("n1", "/v1/internal/view"):
                pass


async def test_a_connection_timeout_means_that_nothing_was_sent() -> None:
    """This holds for the time limits of the connection and of the request."""
    with socket.socket() as listener:
        listener.bind((HOST, 0))
        listener.listen(0)
        endpoint = Endpoint(HOST, listener.getsockname()[1])
        with socket.create_connection((HOST, endpoint.http_port)):  # fills the queue
            async with HttpClient({"n1": endpoint}, connect_timeout_s=0.05) as client:
                with pytest.raises(NotSent):
                    await client.request("n1", "PUT", "/v1/kv/a")
            async with HttpClient({"n1": endpoint}) as client:
                with pytest.raises(NotSent):
                    await client.request("n1", "PUT", "/v1/kv/a", timeout_s=0.05)


@pytest.mark.parametrize(
    "sent",
    [b"", OK, OK + b"Content-Length: 9\r\n\r\nhi", b"no HTTP at all\r\n\r\n"],
    ids=["nothing", "half-a-head", "half-a-body", "nonsense"],
)
@pytest.mark.parametrize("method", ["PUT", "GET", "DELETE"])
async def test_an_incomplete_response_leaves_the_outcome_unknown(method: str, sent: bytes) -> None:
    """The request is not sent again, with any method."""
    async with peer(_sends(sent)) as found:
        with pytest.raises(NoResponse):
            await found.client.request("n1", method, "/v1/kv/a")
    assert len(found.requests) == 1


async def test_silence_leaves_the_outcome_open() -> None:
    """The time is over after the request was sent."""
    async with peer(_says_nothing) as found:
        with pytest.raises(NoResponse):
            await found.client.request("n1", "PUT", "/v1/kv/a", timeout_s=2.0)


async def test_an_answer_over_the_limit_is_none() -> None:
    """A server gone mad does not fill the harness's memory."""
    endless = OK + b"Content-Length: 100\r\n\r\n" + b"x" * 100
    async with peer(_sends(endless), response_bytes_max=99) as found:
        with pytest.raises(NoResponse, match="over 99 bytes"):
            await found.client.request("n1", "GET", "/v1/kv/a")


async def test_a_stream_yields_data_until_its_end() -> None:
    """An error response is no stream."""
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    async with (
        peer(_sends(head + b"2\r\nab\r\n1\r\nc\r\n")) as found,
        found.client.stream("n1", "/v1/internal/view") as chunks,
    ):
        assert b"".join([chunk async for chunk in chunks]) == b"abc"
    async with peer(_sends(b"HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n")) as found:
        with pytest.raises(NotSent, match="status 500"):
            async with found.client.stream("n1", "/v1/internal/view"):
                pass


# -- DNS -------------------------------------------------------------------------------------------


class _Datagrams(asyncio.DatagramProtocol):
    """Answers every question with what a function makes of it."""

    def __init__(self, answer: Callable[[dns.message.Message], bytes]) -> None:
        self._answer = answer

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self._transport.sendto(self._answer(dns.message.from_wire(data)), addr)


def _records(question: dns.message.Message) -> dns.message.Message:
    answer = dns.message.make_response(question)
    name = question.question[0].name
    answer.answer.append(dns.rrset.from_text(name, 0, "IN", "A", "10.0.0.2", "10.0.0.1"))
    return answer


def _cut(question: dns.message.Message) -> bytes:
    answer = dns.message.make_response(question)
    answer.flags |= dns.flags.TC
    return answer.to_wire()


@asynccontextmanager
async def names(answer: Callable[[dns.message.Message], bytes]) -> AsyncIterator[HttpClient]:
    """A name server: UDP as the function says, TCP with the truth."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        size = int.from_bytes(await reader.readexactly(2), "big")
        wire = _records(dns.message.from_wire(await reader.readexactly(size))).to_wire()
        writer.write(len(wire).to_bytes(2, "big") + wire)
        await writer.drain()
        writer.close()

    async with stream_server(serve, HOST) as port:
        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_datagram_endpoint(
            lambda: _Datagrams(answer), local_addr=(HOST, port)
        )
        try:
            async with HttpClient({"n1": Endpoint(HOST, dns_port=port)}) as client:
                yield client
        finally:
            transport.close()


@pytest.mark.parametrize("answer", [lambda question: _records(question).to_wire(), _cut])
async def test_records_come_sorted_over_udp_or_tcp(
    answer: Callable[[dns.message.Message], bytes],
) -> None:
    """An answer that was cut is fetched whole."""
    async with names(answer) as client:
        assert await client.resolve("n1", "web.service.consul", "A") == ["10.0.0.1", "10.0.0.2"]


async def test_a_dns_query_can_be_cancelled_at_any_moment() -> None:
    """A client that lost its cancellation would ask forever, and its run would never end."""
    async with (
        names(lambda question: _records(question).to_wire()) as client,
        asyncio.TaskGroup() as tasks,
    ):
        for turns in range(20):
            asking = tasks.create_task(client.resolve("n1", "web.service.consul", "A", 60))
            for _ in range(turns):
                await asyncio.sleep(0)
            was_running = asking.cancel()
            await asyncio.wait([asking])
            assert asking.cancelled() == was_running


async def test_dns_distinguishes_unknown_names_from_errors(tmp_path: Path) -> None:
    """An unknown name has no records. A refusal, a malformed response and a timeout are errors."""
    async with registry(tmp_path) as client:
        assert await client.resolve("n1", "none.service.consul", "SRV") == []
        with pytest.raises(NoResponse, match="REFUSED"):
            await client.resolve("n1", "example.org", "A")
    async with names(lambda _: b"nonsense") as client:
        with pytest.raises(NoResponse):
            await client.resolve("n1", "web.service.consul", "A", 0.2)
    async with HttpClient({"n1": Endpoint(HOST, dns_port=free_port())}) as client:
        with pytest.raises(NoResponse):
            await client.resolve("n1", "web.service.consul", "A", 0.2)


# -- outcomes --------------------------------------------------------------------------------------


def _told(error: RaftregError) -> Response:
    """The answer of a server, or of an agent, to a request that failed so."""
    response = error_responses.response_for(error)
    headers = {name.lower(): value for name, value in response.headers.items()}
    return Response(response.status, headers, b"")


_KINDS = {
    name: kind
    for module in (errors, overload_signs, error_responses)
    for name, kind in vars(module).items()
    if isinstance(kind, type) and issubclass(kind, RaftregError) and kind is not RaftregError
}
#: A client raises these itself; no response has them.
_OF_CLIENTS = "BadStatus MeshRefused NoConfiguration NotHttp TlsFailed Unanswered Unreachable"


@pytest.mark.parametrize("name", sorted(_KINDS.keys() - _OF_CLIENTS.split()))
def test_a_failure_is_definite_if_raftreg_declares_it(name: str) -> None:
    """The harness and raftreg agree on definite errors.

    Too many INFOs make a history weak; a FAIL for an operation that may have happened makes it
    wrong. An agent that reached no server returns NoLeader.
    """
    kind = _KINDS[name]
    assert outcome(_told(kind("text"))) is (Type.FAIL if kind.definite else Type.INFO)


def test_every_refusal_of_the_core_is_known_to_be_definite() -> None:
    """The test finds refusals that are added later."""
    sources = Path(raftreg.core.__file__).parent.rglob("*.py")
    codes = {
        code
        for source in sources
        for code in re.findall(r'Refused\(\s*"(\w+)"', source.read_text(encoding="utf-8"))
    }
    assert len(codes) > 5
    for code in codes:
        assert outcome(_told(RefusedByRules(Refused(code, "text")))) is Type.FAIL, code


def test_unexplained_errors_leave_the_outcome_unknown() -> None:
    """They may come from a bug in a server, or from a proxy in between."""
    for status in (301, 500, 502, 503):
        assert outcome(Response(status, {}, b"")) is Type.INFO
        assert outcome(Response(status, {"x-raftreg-error": "internal"}, b"")) is Type.INFO
    assert outcome(Response(409, {}, b"")) is Type.FAIL
    assert outcome(Response(200, {}, b"")) is Type.OK
    assert "unknown_outcome" not in DEFINITE_ERRORS
