"""A name whose name server is silent delays only its own users."""

import asyncio
import re
import socket
import threading
from pathlib import Path

import aiohttp
import pytest

from raftreg.client.api import RegistryClient
from raftreg.client.transport.aiohttp_connector import tcp_connector
from raftreg.model import Status
from raftreg.runtime import resolver
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg_agent.checks.http import HttpRunner
from raftreg_agent.checks.tcp import TcpRunner, UdpRunner
from tests.support.waiting import eventually

ROOT = Path(__file__).parents[2]


class NameServer:
    """Stands for `getaddrinfo`. All names are loopback; `*.silent` wait for `answers`."""

    def __init__(self):
        self.asked, self.answers, self._real = [], threading.Event(), socket.getaddrinfo

    def __call__(self, host, *arguments, **options):
        """See `socket.getaddrinfo`."""
        self.asked.append(host)
        if host.endswith(".silent"):
            self.answers.wait()
        if host.startswith("unknown"):
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return self._real("127.0.0.1", *arguments, **options)


@pytest.fixture
async def names(monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", server := NameServer())
    monkeypatch.setattr(resolver, "_lookups", resolver._Lookups())
    monkeypatch.setattr(resolver, "SLOW_S", 3600)
    yield server
    server.answers.set()


@pytest.fixture
async def port():
    class Ok(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport

        def data_received(self, _):
            self.transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            self.transport.close()

    async with await asyncio.get_running_loop().create_server(Ok, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


async def probe(kind, address, timeout_s):
    runner = {"tcp": TcpRunner, "udp": UdpRunner, "http": HttpRunner}[kind]()
    fields = {"url": f"http://{address}"} if kind == "http" else {kind: address}
    fields["timeout_s"] = timeout_s
    check = CheckDefinition(check_id="c", name="c", kind=CheckKind[kind.upper()], **fields)
    return (await runner.run(check)).status


async def test_silent_names_fail_only_their_own_checks(names, port):
    silent = [f"db{number}.silent" for number in range(40)]  # more than a loop has threads
    for kind in ("tcp", "http", "udp"):
        results = await asyncio.gather(*(probe(kind, f"{name}:{port}", 0.01) for name in silent))
        assert set(results) == {Status.CRITICAL}
    await eventually(lambda: sorted(names.asked) == sorted(silent))

    address = f"localhost:{port}"
    assert await probe("tcp", address, 30) == await probe("http", address, 30) == Status.PASSING
    async with RegistryClient([address]) as client:
        assert (await client.request("GET", "/")).status == 200
    async with aiohttp.ClientSession(connector=tcp_connector()) as session:
        assert (await session.get(f"http://{address}")).status == 200


async def test_a_user_that_gives_up_leaves_the_lookup_to_the_others(names):
    async with asyncio.TaskGroup() as tasks:
        first, second = (tasks.create_task(resolver.look_up("a.silent", port)) for port in (1, 2))
        await eventually(lambda: names.asked)
        first.cancel()
        await asyncio.wait([first])
        names.answers.set()
    assert [row[4] for row in second.result()] == [("127.0.0.1", 2)]
    assert names.asked == ["a.silent"]


@pytest.mark.parametrize(("slow_s", "lookups"), [(0, 1), (3600, 2)])
async def test_only_the_result_of_a_slow_lookup_is_used_again(names, monkeypatch, slow_s, lookups):
    monkeypatch.setattr(resolver, "SLOW_S", slow_s)
    monkeypatch.setattr(resolver, "pause", lambda _: names.answers.wait())
    for _ in range(2):
        await resolver.look_up("known")
        with pytest.raises(socket.gaierror):
            await resolver.look_up("unknown")
    assert (names.asked.count("known"), names.asked.count("unknown")) == (lookups, 2)


async def test_threads_are_limited_and_an_ip_address_needs_none(names, monkeypatch):
    monkeypatch.setattr(resolver, "THREADS_MAX", 1)
    assert resolver.look_up_all(["a.silent"], 0) == {}
    with pytest.raises(socket.gaierror, match="too many names"):
        await resolver.look_up("b")
    assert await resolver.look_up("127.0.0.1")
    assert "b" not in names.asked


def test_no_other_module_looks_up_a_name_to_connect():
    """Ruff can't forbid the methods of an event loop. With a ready socket they look nothing up."""
    call = re.compile(
        r"\.(getaddrinfo|gethostbyname|open_connection|create_connection|create_datagram_endpoint"
        r"|TCPConnector|ClientSession)\((?![^)]*\b(sock|connector)=)"
    )
    files = (path for top in ("raftreg", "agent", "cli") for path in (ROOT / top).rglob("*.py"))
    found = {
        path.name for path in files if "demo" not in path.parts and call.search(path.read_text())
    }
    assert found == {"resolver.py", "aiohttp_connector.py"}
