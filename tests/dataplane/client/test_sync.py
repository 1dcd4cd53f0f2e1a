"""The blocking `MeshClient`."""

import asyncio
import inspect
import io
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import aiohttp
import pytest

from raftreg.dataplane import client
from raftreg.dataplane.client.sync import MeshClient
from tests.client.rigs import NOBODY, running, says
from tests.dataplane.client.rigs import echoes

NAME = ContextVar("name")
FORKS = """
import os, sys
from raftreg.dataplane.client.sync import MeshClient
mesh = MeshClient.local({"api": [sys.argv[1]]})
print(mesh.get("http://api/").json(), flush=True)
if os.fork():
    os.wait()
print(mesh.get("http://api/").json(), flush=True)
"""


def test_it_has_the_calls_and_arguments_of_the_async_client():
    missing = {name for name in vars(client.MeshClient) if name[0] != "_"} - set(vars(MeshClient))
    assert missing == {"websocket"}
    arguments = inspect.signature(client.MeshClient).parameters.keys() - {"clock", "rng"}
    assert arguments == inspect.signature(MeshClient).parameters.keys()


async def test_calls_bodies_and_errors():
    def calls(address):
        with MeshClient.local({"api": [address], "gone": [NOBODY]}) as mesh:
            for data in (b"abc", memoryview(b"abc"), io.BytesIO(b"abc"), lambda: [b"a", b"bc"]):
                assert mesh.put("http://api/", data=data).json()["body"] == "abc"
            form = aiohttp.FormData({"a": "1"})
            assert mesh.put("http://api/", data=form).json()["body"] == "a=1"
            with mesh.deadline(9), mesh.stream("GET", "http://api/") as response:
                assert b"x-raftreg-deadline" in b"".join(response.chunks())
            with pytest.raises(client.MeshRefused, match="refused"):
                mesh.get("http://gone/")
            assert b'destination="api"' in mesh.metrics()
            kept = mesh.post("http://api/", json=[1])
        assert "POST" in kept.text()
        with pytest.raises(RuntimeError, match="closed"):
            mesh.get("http://api/")

    async with running(echoes) as server:
        await asyncio.to_thread(calls, server.address)


async def test_a_forked_process_goes_on_and_both_exit_quietly():
    async with running(says(7)) as server:
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", FORKS, server.address, stdout=pipe, stderr=pipe
        )
        out, err = await process.communicate()
    assert out == b"7\n7\n7\n"
    assert [line for line in err.splitlines() if b"fork()" not in line] == []


async def test_uploads_that_wait_for_their_data_do_not_hold_up_others():
    uploads = 33  # more than the threads of asyncio's executor
    all_read = threading.Barrier(uploads, timeout=30)

    def pieces():
        all_read.wait()
        yield NAME.get()

    def upload(mesh):
        NAME.set("of the caller")
        return mesh.put("http://api/", data=pieces()).json()["body"]

    def calls(address):
        with MeshClient.local({"api": [address]}) as mesh, ThreadPoolExecutor(uploads) as threads:
            return set(threads.map(upload, [mesh] * uploads))

    async with running(echoes) as server:
        assert await asyncio.to_thread(calls, server.address) == {"of the caller"}
