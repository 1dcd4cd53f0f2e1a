"""Listeners on several addresses."""

import errno
import socket

import aiohttp
import pytest
from aiohttp import web

from raftreg.config import ServerSettings
from raftreg.config.binding import listen_on_all
from raftreg.errors import ConfigurationError
from raftreg.http.fastpath.listener import HttpListener
from raftreg.runtime.clock import SystemClock


async def listening(hosts: tuple[str, ...], port: int) -> HttpListener:
    """Start a listener without routes."""
    settings = ServerSettings(http_listen=hosts, http_port=port)
    listener = HttpListener(web.Application(), None, SystemClock.monotonic, 60, addresses=settings)
    await listener.setup()
    await listener.listen()
    return listener


async def test_each_address_answers_and_no_other() -> None:
    listener = await listening(("127.0.0.2", "127.0.0.3"), 0)
    try:
        async with aiohttp.ClientSession() as http:
            for host in ("127.0.0.2", "127.0.0.3"):
                async with http.get(f"http://{host}:{listener.port}/") as answer:
                    assert answer.status == 404
        with socket.socket() as other:
            other.bind(("127.0.0.4", listener.port))  # fails if the listener has this address
    finally:
        await listener.stop()


async def test_an_address_in_use_is_named_and_the_others_are_closed() -> None:
    with socket.create_server(("127.0.0.3", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ConfigurationError, match=f"127.0.0.3:{port} for HTTP: address already"):
            await listening(("127.0.0.2", "127.0.0.3"), port)
        socket.create_server(("127.0.0.2", port)).close()


NO_IPV6 = {"::": errno.EAFNOSUPPORT, "::1": errno.EAFNOSUPPORT}


@pytest.mark.parametrize(
    ("hosts", "errors", "expected"),
    [
        ("0.0.0.0", {}, "0.0.0.0 ::1"),
        ("::", {}, ":: 0.0.0.0"),
        ("127.0.0.1 0.0.0.0 ::1 fd00::5", {}, "0.0.0.0 fd00::5 ::1"),
        ("0.0.0.0 :: 10.0.0.1", {}, ":: 0.0.0.0"),
        ("0.0.0.0", NO_IPV6, "0.0.0.0"),
        ("::", NO_IPV6, "0.0.0.0"),
        ("0.0.0.0", {"::1": errno.EADDRINUSE}, "0.0.0.0"),
        ("::", {"::": errno.EADDRINUSE}, None),
        ("::", {**NO_IPV6, "0.0.0.0": errno.EADDRINUSE}, None),
        ("127.0.0.1 ::1", NO_IPV6, None),
    ],
)
async def test_the_sockets_of_a_list(
    hosts: str, errors: dict[str, int], expected: str | None
) -> None:
    """None: the start is refused."""
    opened = []

    async def listen(host: str, port: int) -> int:
        if host in errors:
            raise OSError(errors[host], "")
        opened.append(host)
        return port

    if expected is None:
        with pytest.raises(ConfigurationError, match="can't listen on"):
            await listen_on_all("DNS", hosts.split(), 53, listen)
    else:
        await listen_on_all("DNS", hosts.split(), 53, listen)
        assert opened == expected.split()
