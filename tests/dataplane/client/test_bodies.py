"""Bodies that come piece by piece: what can be sent again, and what passes without being held."""

import hashlib
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from raftreg.dataplane.client import BadAnswer, Body, MeshRefused, Reason, Unanswered
from raftreg.dataplane.client.body import AT_ONCE_BYTES
from raftreg.listening import AppRunner
from tests.client.rigs import drops, fails
from tests.dataplane.client.rigs import EAGER, NOBODY, at_rest, client, echoes, running, says

PIECE = bytes(range(256)) * 256
PIECES = 400


async def pieces(count: int = 3, piece: bytes = b"abc") -> AsyncIterator[bytes]:
    """A stream."""
    for _ in range(count):
        yield piece


def form() -> aiohttp.FormData:
    """A form with a file."""
    data = aiohttp.FormData()
    data.add_field("file", b"abcabcabc", filename="a.txt")
    return data


@pytest.mark.parametrize(("body", "kind"), [(pieces(), "octet-stream"), (form(), "multipart")])
async def test_what_is_sent_once(body: Body, kind: str) -> None:
    """A stream arrives whole; once it was begun, a failure is the answer."""
    async with running(echoes) as api, client(api.address, settings=EAGER) as mesh:
        came = await (await mesh.put("http://api/", data=body)).json()
        assert "abcabcabc" in came["body"]
        assert kind in came["headers"]["content-type"]


@pytest.mark.parametrize(("make", "sent"), [(pieces, 1), (form, 1), (lambda: pieces, 3)])
async def test_repeats(make: Any, sent: int) -> None:
    """Only what can be made anew is sent again."""
    async with running(fails(503, "no")) as api, client(api.address, settings=EAGER) as mesh:
        answer = await mesh.put("http://api/", data=make())
        assert (answer.status, answer.attempts) == (503, sent)
        assert [b"abcabcabc" in body for *_, body in api.requests] == [True] * sent


async def test_an_answer_with_a_long_field() -> None:
    """A sidecar passes heads of up to 64 KiB, and so a program takes them."""

    async def talk(request: web.Request) -> web.Response:
        del request
        return web.Response(text="ok", headers={"X-Long": "a" * 30_000})

    async with running(talk) as api, client(api.address) as mesh:
        answer = await mesh.get("http://api/")
        assert len(answer.headers["x-long"]) == 30_000


async def test_stream_that_was_not_begun() -> None:
    """If no connection was made, another instance can get the stream."""
    async with running(echoes) as api, client(api.address, NOBODY, settings=EAGER) as mesh:
        attempts = 0
        while attempts < 2:
            answer = await mesh.post("http://api/", data=pieces())
            assert (await answer.json())["body"] == "abcabcabc"
            attempts = answer.attempts


async def test_fault_of_the_caller() -> None:
    """An exception in the caller's stream reaches the caller; the instance is not blamed."""

    async def failing() -> AsyncIterator[bytes]:
        yield b"a"
        raise KeyError("mine")

    async with running(says(1)) as api, client(api.address, settings=EAGER) as mesh:
        with pytest.raises(KeyError, match="mine"):
            await mesh.post("http://api/", data=failing())
        assert at_rest(mesh)


async def test_large_both_ways() -> None:
    """Much passes in both directions at once, without being held."""

    async def hashes(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        async for chunk in request.content.iter_any():
            await response.write(chunk)
        return response

    app = web.Application(client_max_size=1)
    app.router.add_post("/", hashes)
    runner = AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    address = f"127.0.0.1:{runner.addresses[0][1]}"
    expected, found, largest = hashlib.sha256(), hashlib.sha256(), 0
    for _ in range(PIECES):
        expected.update(PIECE)
    async with client(address) as mesh:
        body = pieces(PIECES, PIECE)
        async with mesh.stream("POST", "http://api/", data=body) as answer:
            async for chunk in answer.chunks():
                found.update(chunk)
                largest = max(largest, len(chunk))
        assert at_rest(mesh)
    await runner.cleanup()
    assert found.digest() == expected.digest()
    assert largest < len(PIECE) * PIECES / 10


async def test_large_value() -> None:
    """A long body in memory is sent whole, and again when need be."""
    body = b"x" * (AT_ONCE_BYTES + 1)
    script = (fails(503, "no"), says(1))
    async with running(*script) as api, client(api.address, settings=EAGER) as mesh:
        assert (await mesh.put("http://api/", data=body)).attempts == 2
        assert [len(came) for *_, came in api.requests] == [len(body)] * 2


async def test_leaving_early() -> None:
    """A caller may stop reading a response; the rest can't be read later."""

    async def endless(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        while True:
            await response.write(PIECE)

    async with running(endless, says([1])) as api, client(api.address) as mesh:
        async with mesh.stream("GET", "http://api/") as answer:
            assert await anext(answer.chunks())
        assert at_rest(mesh)
        with pytest.raises(BadAnswer, match="read already"):
            await answer.read()
        async with mesh.stream("GET", "http://api/") as answer:
            assert await answer.json() == [1]
        assert await answer.json() == [1]


async def test_stream_refused() -> None:
    """A stream that has no answer is refused as other calls are."""
    async with running(drops) as api, client(api.address) as mesh:
        with pytest.raises(Unanswered) as caught:
            async with mesh.stream("POST", "http://api/", data=pieces()):
                raise AssertionError("there is no answer")
        assert isinstance(caught.value, MeshRefused)
        assert caught.value.reason is Reason.UPSTREAM_FAILED
        assert at_rest(mesh)
