"""httpx and requests call services with the decisions of the mesh, and behave as usual."""

import asyncio
import gzip
import io
from collections import deque

import httpx
import pytest
import requests
from aiohttp import web
from yarl import URL

from raftreg.dataplane.client import MeshRefused, Reason, Unanswered
from raftreg.dataplane.client.sync import MeshClient
from raftreg.service import relay
from raftreg.service.httpx import MeshTransport
from raftreg.service.requests import MeshAdapter
from tests.client.rigs import NOBODY, drops, listening, running, says
from tests.dataplane.agent_stand import document
from tests.dataplane.authority_stand import authority_stand
from tests.dataplane.client.rigs import EAGER, at_rest, breaks_off, echoes
from tests.dataplane.client.test_agent import at, proven
from tests.support.waiting import eventually

LARGE = b"x" * (relay.BUFFER_BYTES + 1)


class Library:
    """One of the three clients, with the same async calls."""

    def __init__(self, kind):
        self.kind = kind
        self.is_requests = kind == "requests"
        self.errors = requests if self.is_requests else httpx

    def use(self, *addresses, settings=EAGER):
        """Create the client; `api` has these instances."""
        entry = {"Kind": "service-defaults", "Name": "api", "Raftreg": settings}
        self.use_client(MeshClient.local({"api": addresses}, entries=[entry]))

    def use_client(self, mesh):
        """Create the client on top of a `MeshClient`."""
        self.mesh = mesh
        if self.is_requests:
            self.http = requests.Session()
            self.http.trust_env = False
            self.http.mount("http://", MeshAdapter(self.mesh))
        else:
            client = httpx.AsyncClient if self.kind == "async" else httpx.Client
            self.http = client(transport=MeshTransport(self.mesh), timeout=None)

    async def __call__(self, method, url, body=None, **options):
        """Send a request."""
        options["data" if self.is_requests else "content"] = body
        if self.kind == "async":
            return await self.http.request(method, url, **options)
        return await asyncio.to_thread(self.http.request, method, url, **options)

    async def rests(self):
        """Wait until no call holds anything."""
        loop = self.mesh.threaded.loop
        client = await asyncio.wrap_future(loop.submit(self.mesh.threaded.client()))
        await eventually(lambda: at_rest(client))


@pytest.fixture(params=["async", "blocking", "requests"])
async def call(request):
    library = Library(request.param)
    yield library
    await library.rests()
    await (
        library.http.aclose() if library.kind == "async" else asyncio.to_thread(library.http.close)
    )
    await asyncio.to_thread(library.mesh.close)


async def never(request):
    await asyncio.get_running_loop().create_future()


async def test_a_request_arrives_as_it_was_written(call):
    async with running(echoes) as server:
        call.use(server.address)
        response = await call("POST", "http://api/a%2Fb?q=%26", b"text", headers={"X-A": "1"})
    seen = response.json()
    assert (seen["method"], seen["target"], seen["body"]) == ("POST", "/a%2Fb?q=%26", "text")
    assert (seen["headers"]["host"], seen["headers"]["x-a"]) == ("api", "1")
    assert (response.status_code, response.headers["x-served"]) == (200, "yes")


async def test_calls_are_balanced_and_retried_elsewhere(call):
    async with running(says(1)) as one, running(says(2)) as two, running(breaks_off) as broken:
        call.use(
            one.address,
            two.address,
            broken.address,
            NOBODY,
            settings=EAGER | {"Budget": {"Ratio": 10}},
        )
        assert {(await call("GET", "http://api/")).json() for _ in range(30)} == {1, 2}


async def test_an_open_breaker_is_an_error_of_the_library(call):
    async def fails(request):
        return web.Response(status=500, text="broken")

    async with running(fails) as server:
        call.use(server.address, settings={"Breaker": {"VolumeMin": 2, "Open": "1m"}})
        assert (await call("GET", "http://api/")).text == "broken"
        await call("GET", "http://api/")
        kind = requests.ConnectionError if call.is_requests else httpx.ConnectError
        with pytest.raises(kind, match="circuit breaker") as caught:
            await call("GET", "http://api/")
    assert isinstance(caught.value.__cause__, MeshRefused)
    assert caught.value.__cause__.reason is Reason.CIRCUIT_OPEN


async def test_a_full_bulkhead_refuses(call):
    arrived, may_answer = asyncio.Event(), asyncio.Event()

    async def waits(request):
        arrived.set()
        await may_answer.wait()
        return web.Response(text="late")

    async with running(waits) as server, asyncio.TaskGroup() as tasks:
        call.use(server.address, settings={"Bulkhead": {"ConcurrentMax": 1, "QueueMax": 0}})
        first = tasks.create_task(call("GET", "http://api/"))
        await arrived.wait()
        with pytest.raises((requests.ConnectionError, httpx.ConnectError)) as caught:
            await call("GET", "http://api/")
        may_answer.set()
    assert caught.value.__cause__.reason is Reason.OVERLOAD
    assert first.result().text == "late"


async def test_the_timeout_of_the_library_ends_each_attempt(call):
    async with running(never) as server:
        call.use(server.address)
        with pytest.raises(call.errors.ReadTimeout) as caught:
            await call("GET", "http://api/", timeout=0.05)
    assert isinstance(caught.value.__cause__, Unanswered)
    assert caught.value.__cause__.attempts == 3


async def test_cookies_redirects_and_compression_work(call):
    async def handle(request):
        if request.path == "/":
            cookies = [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")]
            return web.Response(status=302, headers=[("Location", "/next"), *cookies])
        body = gzip.compress(request.headers["Cookie"].encode())
        return web.Response(body=body, headers={"Content-Encoding": "gzip"})

    async with running(handle) as server:
        call.use(server.address)
        follow = {} if call.is_requests else {"follow_redirects": True}
        assert (await call("GET", "http://api/", **follow)).text == "a=1; b=2"


async def test_a_redirected_get_has_no_body_and_is_retried(call):
    async def moved(request):
        return web.Response(status=302, headers={"Location": "/next"})

    async with running(moved, drops, echoes) as server:
        call.use(server.address)
        follow = {} if call.is_requests else {"follow_redirects": True}
        seen = (await call("GET", "http://api/", **follow)).json()
    assert "transfer-encoding" not in seen["headers"]


@pytest.mark.parametrize(
    ("method", "status", "options"),
    [
        ("HEAD", 200, {}),
        ("DELETE", 204, {}),
        ("GET", 304, {}),
        ("POST", 500, {}),
        ("POST", 200, {"body": b"{}"}),
        ("POST", 200, {"json": {}}),
        ("GET", 200, {"headers": {"X-Name": "é€".encode()}}),
    ],
)
async def test_both_sides_see_what_they_would_without_the_mesh(call, method, status, options):
    received = []

    async def handle(request):
        names = ("Content-Type", "Transfer-Encoding", "X-Name")
        received.append([await request.read(), *map(request.headers.get, names)])
        return web.Response(status=status, text="text", headers={"X-Name": "é€"})

    async with listening(handle) as address:
        call.use(address)
        direct, meshed = [
            await call(method, f"http://{host}/", **options) for host in (address, "api")
        ]
    assert received[1] == received[0]
    assert (meshed.status_code, meshed.content) == (direct.status_code, direct.content)
    for name in ("X-Name", "Content-Length"):
        assert meshed.headers.get(name) == direct.headers.get(name)


@pytest.mark.parametrize("call", ["blocking", "requests"], indirect=True)
@pytest.mark.parametrize(
    ("kind", "content", "text"),
    [(deque, [b"a", b"b"], "ab"), (io.BytesIO, b"ab", "ab"), (io.BytesIO, b"", "")],
)
async def test_files_and_iterables_are_bodies(call, kind, content, text):
    async with running(echoes) as server:
        call.use(server.address)
        assert (await call("PUT", "http://api/", kind(content))).json()["body"] == text


async def test_large_bodies_are_streamed_both_ways(call):
    async def mirror(request):
        return web.Response(body=await request.read())

    async def pieces():
        yield LARGE
        yield b"end"

    async with running(mirror) as server:
        call.use(server.address)
        body = pieces() if call.kind == "async" else iter([LARGE, b"end"])
        assert (await call("PUT", "http://api/", body)).content == LARGE + b"end"
        response = await call("POST", "http://api/", files={"f": io.BytesIO(b"in a file")})
        assert b"in a file" in response.content


async def test_a_stream_arrives_piece_by_piece_and_can_be_left(call):
    async def endless(request):
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(b"first")
        await never(request)

    def blocking():
        if call.is_requests:
            with call.http.get("http://api/", stream=True) as response:
                return next(response.iter_content(None))
        with call.http.stream("GET", "http://api/") as response:
            return next(response.iter_bytes())

    async with running(endless) as server:
        call.use(server.address)
        if call.kind == "async":
            async with call.http.stream("GET", "http://api/") as response:
                assert await anext(response.aiter_bytes()) == b"first"
        else:
            assert await asyncio.to_thread(blocking) == b"first"
        await call.rests()


async def test_a_stream_that_breaks_off_is_an_error(call):
    async def breaks(request):
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(b"a beginning")
        request.transport.close()
        return response

    async with running(breaks) as server:
        call.use(server.address)
        with pytest.raises((httpx.ReadError, requests.exceptions.ChunkedEncodingError)):
            await call("GET", "http://api/")


async def test_a_write_without_a_response_is_not_reported_as_unsent(call):
    async with running(drops) as server:
        call.use(server.address)
        with pytest.raises((httpx.ReadError, requests.ConnectionError)) as caught:
            await call("POST", "http://api/", b"x")
    assert caught.value.__cause__.may_have_taken_effect
    assert len(server.requests) == 1


async def test_an_instance_with_a_sidecar_is_called_by_mutual_tls(call):
    async with authority_stand() as stand, proven(stand, "api") as api:
        await stand.give(document("r1", {"api": at(api.address, secure=True)}))
        call.use_client(MeshClient("web", agent=stand.address))
        assert (await call("GET", "http://api/")).json() == 1
    assert api.callers == {"web"}


async def test_other_hosts_are_called_as_usual(call):
    async with running(says("other")) as server:
        call.use(NOBODY)
        assert (await call("GET", f"http://{server.address}/")).json() == "other"


async def test_a_call_inherits_deadline_and_trace(call):
    async with running(echoes) as server:
        call.use(server.address)
        with call.mesh.incoming({"X-Request-Id": "r1", "X-Raftreg-Deadline": "9000"}):
            seen = (await call("GET", "http://api/")).json()["headers"]
    assert seen["x-request-id"] == "r1"
    assert int(seen["x-raftreg-deadline"]) <= 9000


@pytest.mark.parametrize("call", ["async"], indirect=True)
async def test_a_cancelled_call_holds_nothing(call):
    async with running(never) as server:
        call.use(server.address)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(call("GET", "http://api/"), 0.1)
        await call.rests()


@pytest.mark.parametrize(
    ("url", "is_service"),
    [
        ("http://api/", True),
        ("http://v2.api.service.consul/", True),
        ("http://example.com/", False),
        ("http://api:8080/", False),
        ("https://api/", False),
        ("http://localhost/", False),
        ("http://[::1]/", False),
    ],
)
def test_urls_of_services(url, is_service):
    assert relay.names_service(URL(url)) is is_service
