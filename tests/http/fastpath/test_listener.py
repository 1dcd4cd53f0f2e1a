"""The listener on real sockets: guard, redirects, limits, Unix socket, log of requests."""

import asyncio
import logging
import socket
import stat
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from structlog.testing import capture_logs

from raftreg.config import HttpLimits, ServerSettings
from raftreg.errors import ConfigurationError
from raftreg.http.connection_kind import ConnectionKind
from raftreg.http.edge import edge_of
from raftreg.http.fastpath import listener as listeners
from raftreg.http.fastpath.limits import ConnectionLimits
from raftreg.http.fastpath.listener import HttpListener, http_listener
from raftreg.http.fastpath.responses import PreparedResponse
from raftreg.http.fastpath.router import Caller, FastEndpoint, FastRouter
from raftreg.http.guard import host_names
from raftreg.http.metrics.meter import HttpMeter
from raftreg.http.reply import Reply
from raftreg.http.request_log import go_duration, level_changed
from tests.support.waiting import eventually


class Hello:
    """A route of the fast path."""

    def serve(self, caller: Caller) -> bool:
        """Answer at once."""
        caller.reply(PreparedResponse(b"fast", 200, b"text/plain", b"").at(b""))
        return True


async def _plain(request: web.Request) -> web.StreamResponse:
    if request.path == "/reply":
        return Reply(b"{}")
    if request.path == "/stream":
        stream = web.StreamResponse()
        await stream.prepare(request)
        return stream
    return web.Response(text=f"plain {request.method} {await request.text()}")


@asynccontextmanager
async def listening(*, join: tuple[str, ...] = (), **http: Any) -> AsyncIterator[HttpListener]:
    """Run a listener with `GET /hot` on the fast path. aiohttp answers all other requests."""
    settings = ServerSettings(
        node="host-1.corp.example", data_dir="unused", join=join, http=HttpLimits(**http)
    )
    app = web.Application()
    app.router.add_route("*", "/{tail:.*}", _plain)
    router = FastRouter((FastEndpoint(b"GET", b"/hot", lambda _path, _query: Hello()),))
    now = asyncio.get_running_loop().time
    listener = http_listener(settings, app, router, HttpMeter(lambda: 0.0), now)
    await listener.setup()
    await listener.listen("127.0.0.1", 0)
    try:
        yield listener
    finally:
        await listener.stop()


async def _talk(where: int | str, *requests: bytes) -> bytes:
    """Send requests on one connection, and read until the server closes it."""
    if isinstance(where, str):
        reader, writer = await asyncio.open_unix_connection(where)
    else:
        reader, writer = await asyncio.open_connection("127.0.0.1", where)
    writer.writelines(requests)
    answers = await reader.read()
    writer.close()
    await writer.wait_closed()
    return answers


def _request(line: str, *fields: str, body: str = "", last: bool = True) -> bytes:
    given = [*fields, *(["Connection: close"] if last else [])]
    if body:
        given.append(f"Content-Length: {len(body)}")
    return "\r\n".join([f"{line} HTTP/1.1", *given, "", body]).encode()


@pytest.mark.parametrize("fast_path", [True, False])
async def test_a_rebound_name_reads_nothing(fast_path: bool) -> None:
    """On a loopback address, on both ways, however often it asks."""
    hot = _request("GET /hot", "Host: other.example", last=False)
    async with listening(fast_path=fast_path) as listener:
        known = _request("GET /hot", "Host: localhost", last=False)
        assert b" 200 " in await _talk(listener.port, known, _request("GET /x", "Host: a"))
        for _ in range(2):
            answer = await _talk(listener.port, hot)
            assert answer.startswith(b"HTTP/1.1 403 ")
            assert b'Host "other.example" is not a name of this server' in answer


async def test_names_that_are_known() -> None:
    """The node's, those in `join`, the DNS domain's, and the allowed ones; and a client without."""
    names = ("host-1.corp.example", "server-2.corp.example", "a.service.consul", "b.ok.example")
    join = ("server-2.corp.example:8300", "http://server-3.corp.example:8500", "not an address")
    async with listening(join=join, allowed_hosts=("*.ok.example",)) as listener:
        for name in (*names, "server-3.corp.example"):
            answer = await _talk(listener.port, _request("GET /hot", f"Host: {name}:8500"))
            assert answer.startswith(b"HTTP/1.1 200 "), name
        old = b"GET /hot HTTP/1.0\r\n\r\n"
        assert b" 200 " in await _talk(listener.port, old)


def test_an_unknown_name_from_the_network_is_logged_once() -> None:
    """Such requests are answered, unless the settings refuse them."""
    settings = ServerSettings(node="a", data_dir="unused")
    edge = edge_of(settings, HttpMeter(lambda: 0.0), lambda: 0.0)
    with capture_logs() as lines:
        assert edge.accepts_host("public.example", ConnectionKind.NETWORK)
        assert edge.accepts_host("Public.example:80", ConnectionKind.NETWORK)
        assert edge.accepts_host("public.example", ConnectionKind.UNIX_SOCKET)
        assert not edge.accepts_host("public.example", ConnectionKind.LOOPBACK)
        assert not edge.accepts_host("rebound.example", ConnectionKind.LOOPBACK)
    told = [(line["host"], line["refused"]) for line in lines]
    assert told == [("public.example", False), ("rebound.example", True)]
    strict = ServerSettings(node="a", data_dir="unused", http=HttpLimits(host_check="all"))
    assert not edge_of(strict, HttpMeter(lambda: 0.0), lambda: 0.0).accepts_host(
        "b.example", ConnectionKind.NETWORK
    )


@pytest.mark.parametrize(
    ("method", "fields", "status"),
    [
        ("POST", ("Origin: http://other.example",), 403),
        ("PUT", ("Origin: http://other.example",), 403),
        ("DELETE", ("Sec-Fetch-Site: cross-site",), 403),
        ("PUT", ("origin: http://other.example",), 403),
        ("POST", ("Sec-Fetch-Site: same-site", "Origin: http://a:1"), 403),
        ("POST", ("Origin: null",), 403),
        ("POST", ("Origin: http://a:8500",), 200),
        ("POST", ("Origin: https://ui.example", "Sec-Fetch-Site: cross-site"), 200),
        ("POST", (), 200),
        ("GET", ("Origin: http://other.example", "Sec-Fetch-Site: cross-site"), 200),
    ],
)
async def test_pages_of_other_sites_change_nothing(
    method: str, fields: tuple[str, ...], status: int
) -> None:
    """A simple POST reaches us without a preflight; reading is up to the browser."""
    async with listening(allowed_origins=("https://ui.example",)) as listener:
        request = _request(f"{method} /hot", "Host: a:8500", *fields, body="x=1")
        answer = await _talk(listener.port, request)
        assert answer.startswith(b"HTTP/1.1 %d " % status)


async def test_pages_of_allowed_sites_can_use_the_api() -> None:
    """Preflight requests and all responses, also streams, have the CORS headers."""
    site = "https://ui.example"
    async with listening(allowed_origins=(site,)) as listener:
        asks = ("Access-Control-Request-Method: PUT", "Access-Control-Request-Headers: x-a,x-b")
        ask = _request("OPTIONS /v1/kv/a", "Host: a", f"Origin: {site}", *asks)
        answer = await _talk(listener.port, ask)
        assert answer.startswith(b"HTTP/1.1 204 ")
        for field in (
            f"Access-Control-Allow-Origin: {site}",
            "Access-Control-Allow-Methods: PUT",
            "Access-Control-Allow-Headers: x-a,x-b",
        ):
            assert field.encode() in answer
        for path in ("/plain", "/reply", "/stream"):
            own = _request(f"GET {path}", "Host: a", f"Origin: {site}")
            answer = await _talk(listener.port, own)
            assert answer.count(b"Access-Control-Allow-Origin: https://ui.example\r\n") == 1, path
            other = _request(f"GET {path}", "Host: a", "Origin: https://other.example")
            assert b"Access-Control" not in await _talk(listener.port, other)


async def test_redirects_to_the_shortest_path() -> None:
    """On both ways; a change keeps its method."""
    async with listening() as listener:
        host = "Host: a"
        get = await _talk(listener.port, _request("GET //hot?a=//b", host))
        assert get.startswith(b"HTTP/1.1 301 ")
        assert b"\r\nLocation: /hot?a=//b\r\n" in get
        put = await _talk(listener.port, _request("PUT /v1/kv//x", host, body="v"))
        assert put.startswith(b"HTTP/1.1 308 ")
        assert b"\r\nLocation: /v1/kv/x\r\n" in put
        inside = await _talk(listener.port, _request("GET /hot/../other", host))
        assert b"\r\nLocation: /other\r\n" in inside


async def test_the_front_page_names_the_program() -> None:
    """Health checks of load balancers often request `/`."""
    async with listening() as listener:
        page = await _talk(listener.port, _request("GET /?x", "Host: a"))
        assert page.startswith(b"HTTP/1.1 200 ")
        assert b"/v1/openapi.json" in page
        head = await _talk(listener.port, _request("HEAD /", "Host: a"))
        assert head.startswith(b"HTTP/1.1 200 ")
        assert head.endswith(b"\r\n\r\n")


# -- limits --------------------------------------------------------------------------------------


def test_limits_follow_from_the_number_of_files() -> None:
    """Log, peers and snapshots keep half of them; one client can't have all the rest."""
    limits = ConnectionLimits(HttpLimits(), descriptors=1024)
    assert (limits.total_max, limits.client_max) == (512, 384)
    assert ConnectionLimits(HttpLimits(), descriptors=1024, server=True).total_max == 512
    assert ConnectionLimits(HttpLimits(), descriptors=20_000).total_max == 10_000
    assert ConnectionLimits(HttpLimits(), descriptors=20_000, server=True).total_max == 17_952
    given = HttpLimits(connections_max=9, connections_per_client_max=2)
    limits = ConnectionLimits(given, descriptors=1024)
    assert (limits.total_max, limits.client_max) == (9, 2)


def test_connections_are_counted_by_client() -> None:
    """A closed connection makes room for another. Clients on a Unix socket have no address."""
    limits = ConnectionLimits(HttpLimits(connections_max=3, connections_per_client_max=1), 1024)
    assert limits.admit("a") == ""
    assert "1 are open from a" in limits.admit("a")
    assert limits.admit("") == ""
    assert limits.admit("") == ""
    assert "http.connections_max" in limits.admit("b")
    limits.release("a")
    limits.release("")
    assert limits.admit("a") == limits.admit("b") == ""


@pytest.mark.parametrize("fast_path", [True, False])
async def test_one_connection_too_many_gets_an_answer(fast_path: bool) -> None:
    """At once, whether or not it asks for something; those that are open go on."""
    async with listening(fast_path=fast_path, connections_per_client_max=2) as listener:
        idle = [await asyncio.open_connection("127.0.0.1", listener.port) for _ in range(2)]
        refused = await _talk(listener.port, _request("GET /hot", "Host: a"))
        assert refused.startswith(b"HTTP/1.1 429 ")
        assert b"Connection: close" in refused
        assert b"Too many connections: 2 are open from 127.0.0.1" in refused
        reader, writer = idle.pop()
        writer.write(_request("GET /hot", "Host: a"))
        assert b" 200 " in await reader.read()
        writer.close()
        await eventually(lambda: len(listener._connections) == 1)
        assert b" 200 " in await _talk(listener.port, _request("GET /hot", "Host: a"))
        idle[0][1].close()


async def test_refused_connections_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a few refused connections stay open, for a short time."""
    monkeypatch.setattr(listeners, "REFUSED_MAX", 2)
    async with listening(connections_max=1) as listener:
        opened = [await asyncio.open_connection("127.0.0.1", listener.port) for _ in range(6)]
        await eventually(lambda: listener._refused_total == 5)
        assert len(listener._refused) <= 2
        for _, writer in opened:
            writer.close()


# -- Unix socket ---------------------------------------------------------------------------------


async def test_the_api_on_a_unix_socket(tmp_path: Path) -> None:
    """With its permissions; any `Host` will do, since no page gets there. It is gone at the end."""
    path = tmp_path / "api.sock"
    with socket.socket(socket.AF_UNIX) as left_behind:
        left_behind.bind(str(path))
    async with listening(unix_socket=str(path), unix_socket_mode="660") as listener:
        assert stat.S_IMODE(path.stat().st_mode) == 0o660
        request = _request("GET /hot", "Host: other.example")
        assert b" 200 " in await _talk(str(path), request)
        assert b" 403 " in await _talk(listener.port, request)
    assert not path.exists()


async def test_a_unix_socket_in_use_is_not_replaced(tmp_path: Path) -> None:
    """The same holds for a file that is no socket."""
    path = tmp_path / "api.sock"
    async with listening(unix_socket=str(path)):
        with pytest.raises(ConfigurationError, match="another process does"):
            async with listening(unix_socket=str(path)):
                pass
        assert path.exists()
    path.write_text("kept")
    with pytest.raises(ConfigurationError, match="is no socket"):
        async with listening(unix_socket=str(path)):
            pass
    assert path.read_text() == "kept"


# -- log of requests -----------------------------------------------------------------------------


async def test_each_request_has_a_line_while_debug_is_on(caplog: pytest.LogCaptureFixture) -> None:
    """The fast path is off meanwhile, and used again afterwards."""
    hot = _request("GET /hot?token=s3cret", "Host: a")
    async with listening() as listener:
        with capture_logs() as lines:
            await _talk(listener.port, hot)
            with caplog.at_level(logging.DEBUG, "agent.http"):
                level_changed()
                await _talk(listener.port, hot)
                await _talk(listener.port, _request("PUT /x", "Host: a", body="v"))
            level_changed()
            await _talk(listener.port, hot)
    first, second = lines
    assert (first["event"], first["method"]) == ("Request finished", "GET")
    assert first["url"] == "/hot?token=<redacted>"
    assert first["from"].startswith("127.0.0.1:")
    assert (second["method"], second["url"]) == ("PUT", "/x")


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(2.0, "2s"), (0.0015, "1.5ms"), (0.000079358, "79.358µs"), (3e-8, "30ns"), (0.0, "0ns")],
)
def test_durations_as_go_prints_them(seconds: float, text: str) -> None:
    """The unit follows from the size."""
    assert go_duration(seconds) == text


def test_names_of_this_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The full name stands in the hosts file, beside a loopback address on Debian."""
    monkeypatch.setattr(socket, "gethostname", lambda: "Host-3")
    hosts = tmp_path / "hosts"
    hosts.write_text(
        "127.0.0.1 localhost\n127.0.1.1 host-3.corp.example host-3 # me\n0.0.0.0 ads\n"
    )
    assert host_names(hosts) == {"host-3", "host-3.corp.example"}
    assert host_names(tmp_path / "none") == {"host-3"}


@pytest.mark.parametrize("turns", range(5))
async def test_a_connection_accepted_just_before_the_end_is_closed(turns: int) -> None:
    """Asyncio makes a connection in several turns of the loop; a stop may come between any two."""
    loop = asyncio.get_running_loop()
    with socket.socket() as client:
        async with listening() as listener:
            client.connect(("127.0.0.1", listener.port))
            client.setblocking(False)
            for _ in range(turns):
                await asyncio.sleep(0)
        async with asyncio.timeout(5):
            with suppress(ConnectionResetError):
                assert await loop.sock_recv(client, 1) == b""
