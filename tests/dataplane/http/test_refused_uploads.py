"""An instance refuses a large upload after its head: each kind of caller gets that response."""

import asyncio
import http.client
import socket
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from threading import Thread

import httpx
import psutil
import pytest
import requests

from raftreg.dataplane.client import MeshClient, connection_pools, sync
from raftreg.mesh.events import AttemptEnded
from raftreg.mesh.proxy_config import Endpoint
from raftreg.service.httpx import MeshTransport
from raftreg.service.requests import MeshAdapter
from tests.dataplane.http.rig import config, rig
from tests.dataplane.http.test_inbound import certificates, inbound
from tests.dataplane.http.test_mutual_tls import EVERYBODY
from tests.support.waiting import eventually

#: More than the buffers of two sockets hold.
PIECES = [bytes(256 * 1024)] * 64
STATUSES = (413, 401, 302)
REFUSALS = [(status, b"stop") for status in STATUSES]
ENDINGS = ("closes", "reads the rest", "ends the body by closing")


def refuse(connection, ending):
    """Answer with the status that the path names."""
    status = connection.recv(65536)[len("POST /") :][:3]
    length = b"" if "the body" in ending else b"Content-Length: 4\r\n"
    connection.sendall(b"HTTP/1.1 %b No\r\nConnection: close\r\n%b\r\nstop" % (status, length))
    if ending == "resets the body":
        connection.recv(1, socket.MSG_PEEK)  # unread bytes turn the close into a reset
    elif not length:
        connection.shutdown(socket.SHUT_WR)  # as `http.server` does
    while ending == "reads the rest" and connection.recv(1 << 20):
        pass


@asynccontextmanager
async def instance(ending, tls=None):
    """Run an instance in a thread, so that it can close between two writes of its caller."""

    def serve():
        while True:
            with listener.accept()[0] as connection, suppress(OSError):
                if is_over:
                    return
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                with tls.wrap_socket(connection, server_side=True) if tls else connection as peer:
                    refuse(peer, ending)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        is_over, thread = False, Thread(target=serve, daemon=True)
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            is_over = True
            socket.create_connection(listener.getsockname()).close()
            await asyncio.to_thread(thread.join)


def at(port, *, secure=False):
    return Endpoint(key="n/api", address="127.0.0.1", port=port, secure=secure)


@asynccontextmanager
async def sidecars(port, hops):
    """Run sidecars before an instance. The caller's is the last one."""
    async with AsyncExitStack() as stack:
        enter, found, web = stack.enter_async_context, [], None
        if hops == "mutual TLS":
            web, api = await enter(certificates("web", "api"))
            found.append(called := await enter(rig(identity=api, inbound=inbound(port, EVERYBODY))))
            port = called.listen(called.proxy.inbound(), api)
        for _ in range(2 if hops == "two" else 1):
            found.append(calling := await enter(rig(identity=web)))
            calling.apply_endpoints(at(port, secure=web is not None))
            port = calling.port
        yield found


def body(chunked):
    return iter(PIECES) if chunked else b"".join(PIECES)


def post(port, status, chunked):
    """Send the whole request before reading the response."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        connection.request("POST", f"/{status}", body(chunked))
        with connection.getresponse() as response:
            return response.status, response.read()


async def post_by_client(mesh, status, chunked):
    async def pieces():
        for piece in PIECES:
            yield piece

    response = await mesh.post(f"http://api/{status}", data=pieces() if chunked else body(chunked))
    return response.status, response.body


def post_by_requests(mesh, status, chunked):
    with requests.Session() as session:
        session.mount("http://", MeshAdapter(mesh))
        response = session.post(f"http://api/{status}", data=body(chunked))
        return response.status_code, response.content


def post_by_httpx(mesh, status, chunked):
    with httpx.Client(transport=MeshTransport(mesh)) as client:
        response = client.post(f"http://api/{status}", content=body(chunked))
        return response.status_code, response.content


@pytest.mark.parametrize("chunked", [False, True])
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("hops", ["one", "two", "mutual TLS"])
async def test_through_sidecars(hops, ending, chunked):
    async with instance(ending) as port, sidecars(port, hops) as proxies:
        first = proxies[-1].port
        found = [await asyncio.to_thread(post, first, each, chunked) for each in STATUSES]
    assert found == REFUSALS
    for proxy in proxies:
        outcomes = [each.outcome for each in proxy.told if isinstance(each, AttemptEnded)]
        assert tuple(each.failure or each.status for each in outcomes) == STATUSES


@pytest.mark.parametrize("chunked", [False, True])
@pytest.mark.parametrize("ending", ENDINGS)
async def test_through_the_client(ending, chunked):
    async with (
        instance(ending) as port,
        MeshClient("web", config=config({"api": (at(port),)})) as mesh,
    ):
        assert [await post_by_client(mesh, each, chunked) for each in STATUSES] == REFUSALS


@pytest.mark.parametrize("chunked", [False, True])
@pytest.mark.parametrize("send", [post_by_requests, post_by_httpx])
async def test_through_the_transports(send, chunked):
    def post_all():
        with sync.MeshClient("web", config=config({"api": (at(port),)})) as mesh:
            return [send(mesh, each, chunked) for each in STATUSES]

    async with instance("closes") as port:
        assert await asyncio.to_thread(post_all) == REFUSALS


async def test_an_instance_that_speaks_mutual_tls_itself():
    async with (
        certificates("web", "api") as (web, api),
        instance("closes", api.incoming()) as port,
        rig(identity=web) as proxy,
    ):
        proxy.apply_endpoints(at(port, secure=True))
        found = [await asyncio.to_thread(post, proxy.port, each, False) for each in STATUSES]
    assert found == REFUSALS


async def test_a_body_that_ends_by_a_reset_does_not_look_complete():
    async with instance("resets the body") as port, sidecars(port, "one") as (proxy,):
        with pytest.raises((ConnectionError, http.client.IncompleteRead)):
            await asyncio.to_thread(post, proxy.port, 413, chunked=False)


async def test_a_refused_caller_may_go_on_sending_for_thirty_seconds():
    async with instance("closes") as port, sidecars(port, "one") as (proxy,):
        await proxy.ask(b"POST /413 HTTP/1.1\r\nHost: a\r\nContent-Length: 999999\r\n\r\n")
        (connection,) = await proxy.connections(1)
        began_s = connection.now()
        for passed_s, is_open in ((10, True), (20, True), (31, False)):
            connection.now = lambda now_s=began_s + passed_s: now_s
            connection.data_received(b"more")
            assert (connection.timer.due_s > connection.now()) is is_open


async def test_the_client_does_not_wait_for_an_instance_that_never_reads_the_rest(monkeypatch):
    protocol, pauses = connection_pools._EarlyResponses, []
    pause = protocol.pause_writing
    monkeypatch.setattr(protocol, "pause_writing", lambda self: pauses.append(pause(self)))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        port = listener.getsockname()[1]
        mesh = MeshClient("web", config=config({"api": (at(port),)}))
        async with mesh, asyncio.TaskGroup() as tasks:
            call = tasks.create_task(post_by_client(mesh, 413, chunked=False))
            await eventually(lambda: pauses)
            with listener.accept()[0] as connection:
                connection.sendall(b"HTTP/1.1 413 No\r\nContent-Length: 4\r\n\r\nstop")
                assert await call == REFUSALS[0]
                sockets = psutil.Process().net_connections
                await eventually(lambda: all(each.raddr[1:] != (port,) for each in sockets()))
