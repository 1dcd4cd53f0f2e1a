"""`register` and the blocking clients, in the ways in which real servers load, fork and listen.

`RAFTREG_UWSGI_STARTS=20` repeats the start of uWSGI with 16 workers.
"""

import asyncio
import os
import re
import signal
import socket
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from raftreg.client import RegistryClient
from raftreg.service.pytest import registry  # noqa: F401 (a fixture)
from tests.support.ports import free_port
from tests.support.processes import runs
from tests.support.tools import unable
from tests.support.waiting import LIMIT_S, eventually, until

pytestmark = pytest.mark.system
ARGUMENTS = {
    "gunicorn": "served --timeout 120",
    "uwsgi": "--module served --die-on-term --need-app",
    "uvicorn": "--timeout-worker-healthcheck 120",
}
#: Commands, each with the words for `served.py`.
WAYS = {
    "gunicorn -b {at} -w 2": "",
    "gunicorn -b {at} -w 2 --preload --threads 4": "mesh",
    "gunicorn -b {at} -w 2 --preload --reuse-port": "",
    "gunicorn -b {at} --preload --max-requests 5": "",
    "gunicorn -b {at} --preload --daemon --pid pid": "",
    "gunicorn -b fd://{fd}": "",
    "gunicorn -b {at} -k gevent": "mesh",
    "gunicorn -b {at} -k gevent --preload": "mesh",
    "gunicorn -b {at} -k gevent --preload --reuse-port": "mesh patch-first",
    "gunicorn -b {at} -k uvicorn.workers.UvicornWorker --preload": "asgi",
    "uwsgi --http-socket {at} -p 2": "mesh",
    "uwsgi --http-socket {at} -p 2 --master --lazy-apps": "",
    "uwsgi --http-socket {at} -p 2 --master --threads 2": "own-hook",
    "uwsgi --http-socket {at} -p 2 --master --py-call-uwsgi-fork-hooks": "",
    "uwsgi --http {at} -p 2 --master": "",
    "uwsgi --http-socket {at} --master --gevent 20": "mesh patch-first",
    "uwsgi --http-socket {at} --gevent 20 --gevent-monkey-patch": "",
    "uwsgi --http-socket {at} --master --gevent 20 --lazy-apps": "no-call patch-last",
    "uvicorn served:application --port {port} --workers 2": "asgi",
    "uvicorn served:application --port {port} --reload": "asgi",
    "uvicorn served:application --fd {fd}": "asgi",
    "uvicorn served:make --port {port} --factory": "asgi factory mesh",
}


class Site:
    """An agent, and a directory and a port for a server."""

    def __init__(self, client, directory):
        self.client, self.directory, self.port = client, directory, free_port()
        self.log = directory / "log"
        self._environment = {
            "PATH": str(Path(sys.executable).parent),
            "HOME": str(directory),
            "PYTHONPATH": str(Path(__file__).parent),
        }

    @asynccontextmanager
    async def serving(self, command, way=""):
        """Run a server while a block runs, and give its process id."""
        with socket.socket() as inherited, self.log.open("w") as log:
            if "{fd}" in command:
                inherited.bind(("127.0.0.1", self.port))
                inherited.listen()
            words = command.format(
                at=f"127.0.0.1:{self.port}", port=self.port, fd=inherited.fileno()
            ).split()
            process = await asyncio.create_subprocess_exec(
                *words,
                *ARGUMENTS[words[0]].split(),
                cwd=self.directory,
                env=os.environ | self._environment | {"WAY": way},
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[inherited.fileno()],
                start_new_session=True,
            )
        pid = group = process.pid
        try:
            if "--daemon" in words:
                await eventually((self.directory / "pid").exists)
                pid = int((self.directory / "pid").read_text())
                group = os.getpgid(pid)
            yield pid
        finally:
            with suppress(ProcessLookupError):
                os.killpg(group, signal.SIGKILL)
            await process.wait()
            sys.stderr.write(self.log.read_text())

    async def passes(self):
        """Tell whether the instance is registered and passes its checks."""
        health = await self.client.agent.service_health(f"shop-{self.port}")
        return health and health.text == "passing"

    async def workers(self, requests, query=""):
        """Send requests at the same time; return the process ids of the workers that respond."""

        async def get():
            url, limit = f"http://127.0.0.1:{self.port}/{query}", aiohttp.ClientTimeout(LIMIT_S)
            async with aiohttp.request("GET", url, timeout=limit) as response:
                return int(await response.text())

        return set(await asyncio.gather(*(get() for _ in range(requests))))


@pytest.fixture
async def site(registry, tmp_path):  # noqa: F811
    async def echo(request):
        return web.Response(body=await request.read())

    async with RegistryClient() as client, RawTestServer(echo) as upstream:
        await client.kv.put("word", "up")
        await client.agent.register_service({"Name": "echo", "Port": upstream.port})
        yield Site(client, tmp_path)


@pytest.mark.parametrize("command", WAYS)
async def test_an_application_is_registered_makes_calls_and_stops(command, site):
    async with site.serving(command, WAYS[command]) as pid:
        await until("a passing instance", site.passes)
        assert await site.workers(8)
        for word in ("Traceback", "raftreg can't", "invalid request"):
            assert word not in site.log.read_text()
        assert (site.directory / "hook").exists() == ("own-hook" in WAYS[command])
        os.kill(pid, signal.SIGTERM)
        await eventually(lambda: not runs(pid))


@pytest.mark.parametrize("start", range(int(os.environ.get("RAFTREG_UWSGI_STARTS", "1"))))
async def test_each_worker_of_uwsgi_serves(start, site):
    command = "uwsgi --master --processes 16 --enable-threads --http-socket {at}"
    async with site.serving(command, "no-call" if start % 2 else "mesh"):
        await until("a passing instance", site.passes)
        assert len(await site.workers(16, "?16")) == 16
        assert (site.directory / "threads").read_text() == "0"  # beside the main thread


def signal_masks(pid):
    """Return the blocked signals of each thread, without threads that end meanwhile."""
    if sys.platform != "linux":
        unable("it has no /proc")
    masks = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):
            if "Threads:\t0" not in (status := (thread / "status").read_text()):
                masks[int(thread.name)] = int(re.search(r"SigBlk:\s(\w+)", status)[1], 16)
    return masks


@pytest.mark.parametrize("option", ["", "--lazy-apps"])
async def test_only_the_main_thread_gets_the_signal_that_ends_a_worker(option, site):
    async with site.serving(f"uwsgi --http-socket {{at}} --master {option}", "mesh"):
        await until("a passing instance", site.passes)
        (worker,) = await site.workers(1)
        masks = signal_masks(worker)
        assert len(masks) > 2
        assert [each for each in masks if not masks[each] & (1 << (signal.SIGINT - 1))] == [worker]


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn -b {at}",
        "gunicorn -b {at} --preload --reuse-port",
        "uwsgi --http-socket {at} --master",
    ],
)
async def test_a_new_worker_restores_the_registration(command, site):
    async with site.serving(command) as pid:
        await until("a passing instance", site.passes)
        (old,) = await site.workers(1)
        os.kill(*((pid, signal.SIGHUP) if "gunicorn" in command else (old, signal.SIGKILL)))
        await eventually(lambda: not runs(old))
        await site.client.agent.deregister_service(f"shop-{site.port}")
        await until("a passing instance", site.passes)
        assert old not in await site.workers(1)


@pytest.mark.parametrize(
    ("command", "remedy"),
    [
        ("gunicorn -b unix:socket", "port="),
        ("gunicorn -b {at} --preload --max-requests 1", "raise --max-requests"),
        ("uvicorn served:application --uds socket", "port="),
        ("uwsgi --socket {at} --master", "--http-socket"),
    ],
)
async def test_a_server_that_is_not_registered_names_the_remedy(command, remedy, site):
    async with site.serving(command, "asgi" if "uvicorn" in command else ""):
        await eventually(lambda: remedy in site.log.read_text())
        assert "invalid request" not in site.log.read_text()
