"""The examples for FastAPI and Flask under real servers: from the wheel, with access control on."""

import asyncio
import signal
import subprocess
import uuid
from collections import Counter
from contextlib import suppress

import aiohttp
import psutil
import pytest

from raftreg.client import RegistryClient
from raftreg.errors import RaftregError
from tests.e2e.cluster import clean_environment
from tests.examples.programs import EXAMPLES
from tests.support import wheel
from tests.support.waiting import until

SOURCES = EXAMPLES / "python-services"
MANAGEMENT = str(uuid.UUID(int=26, version=4))
WORKERS = 3
START_S = 90
GUNICORN = ("gunicorn", "--no-control-socket", "-w", str(WORKERS), "--timeout", str(START_S))


class Host:
    """A registry, and services on addresses of their own."""

    def __init__(self, python, programs, net, client):
        self._python, self._programs, self.net, self.client = python, programs, net, client

    async def serve(self, name, number, *command):
        """Start an example with a token for its service, on port 8000."""
        token = await self.client.acl.create_token({"ServiceIdentities": [{"ServiceName": name}]})
        address = f"{self.net}.{number}"
        where = ["--host", address] if command[0] == "uvicorn" else ["-b", f"{address}:8000"]
        return self._programs.start(
            f"{name}-{number}",
            [self._python, "-B", "-m", *command, *where, f"{name}:app"],
            cwd=SOURCES,
            env={"RAFTREG_HTTP_ADDR": f"{self.net}.1", "RAFTREG_HTTP_TOKEN": token["SecretID"]},
        )

    async def has(self, name, *numbers):
        """Wait until exactly these instances are registered, and all of them pass."""

        async def holds():
            every = await self.client.health.service(name)
            passing = await self.client.health.service(name, passing=True)
            expected = sorted(f"{self.net}.{number}" for number in numbers)
            return len(every) == len(passing) and sorted(e.address for e in every) == expected

        await until(f"{name} at {numbers}", holds, limit_s=START_S)

    async def count(self, name, counts, **options):
        """Add each number of instances that a watch reports to a set, until cancelled."""
        async for change in self.client.health.watch(name, **options):
            counts.add(len(change.value))


@pytest.fixture
async def host(installed, programs, net, tmp_path):
    (tmp_path / "token").write_text(MANAGEMENT)
    (tmp_path / "dev.toml").write_text(
        "[acl]\nenabled = true\nenforce = true\n"
        f'initial_management_token_file = "{tmp_path / "token"}"\n'
    )
    address = f"{net}.1"
    options = ["--config", "dev.toml", "--bind", address, "--client", address]
    programs.start("registry", [installed / "raftreg", "dev", *options])
    async with RegistryClient(address, token=MANAGEMENT) as client:

        async def accepts_the_token():
            with suppress(RaftregError):
                return await client.acl.own_token()

        await until("the registry", accepts_the_token, limit_s=START_S)
        yield Host(installed / "python", programs, net, client)


def workers(server):
    return [
        each
        for each in psutil.Process(server.pid).children()
        if each.status() != psutil.STATUS_ZOMBIE and "resource_tracker" not in each.cmdline()[-1]
    ]


async def replaced(server, old, count=WORKERS):
    """Wait until the old workers are gone, and `count` are there that have loaded the example."""

    async def holds():
        try:
            present = workers(server)
            is_loaded = all(each.num_threads() > 1 for each in present)
        except psutil.NoSuchProcess, IndexError:
            return False
        return len(present) == count and is_loaded and not set(old) & set(present)

    await until("new workers", holds, limit_s=START_S)


class Traffic:
    """GETs without retries to one instance, which calls the other service."""

    def __init__(self, http, url):
        self._http, self._url = http, url
        self.results = Counter()

    async def run(self):
        """Send requests until cancelled."""
        while True:
            async with self._http.get(self._url) as response:
                self.results[response.status, (await response.text()).strip()] += 1

    async def goes_on(self):
        """Wait for some more responses."""
        enough = self.results.total() + 20

        async def holds():
            return self.results.total() >= enough

        await until("responses", holds, limit_s=START_S)


async def test_no_get_fails_while_workers_and_instances_are_killed(host):
    """Callers enter at ping 10 and pong 20, which call all instances of the other service."""
    # At SIGHUP gunicorn ends its workers at once, so calls wait until new ones have started.
    for name in ("ping", "pong"):
        resolver = {"Kind": "service-resolver", "Name": name, "RequestTimeout": f"{START_S}s"}
        await host.client.request("PUT", "/v1/config", json=resolver)
    asgi = (*GUNICORN, "-k", "asgi")
    await host.serve("ping", 10, *asgi)
    await host.serve("pong", 20, *GUNICORN, "--preload")
    ping = await host.serve("ping", 11, *asgi)
    pong = await host.serve("pong", 21, *GUNICORN)
    await host.has("ping", 10, 11)
    await host.has("pong", 20, 21)
    registered, passing = set(), set()
    async with (
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(force_close=True)) as http,
        asyncio.TaskGroup() as group,
    ):
        flows = [Traffic(http, f"http://{host.net}.{number}:8000/1") for number in (10, 20)]
        tasks = [group.create_task(each.run()) for each in flows]
        for name in ("ping", "pong"):
            tasks.append(group.create_task(host.count(name, registered)))
            tasks.append(group.create_task(host.count(name, passing, passing=True)))

        async def go_on():
            for each in flows:
                await each.goes_on()

        for server in (ping, pong):
            await replaced(server, [])
            await go_on()
            old = workers(server)
            old[0].kill()
            await replaced(server, old[:1])
            server.send(signal.SIGTTOU)
            await replaced(server, [], WORKERS - 1)
        await go_on()
        assert passing == {2}

        # An instance is critical meanwhile if its new workers need 20 s to start.
        for server, name, numbers in ((ping, "ping", (10, 11)), (pong, "pong", (20, 21))):
            old = workers(server)
            server.send(signal.SIGHUP)
            await replaced(server, old)
            await host.has(name, *numbers)
        await go_on()
        assert registered == {2}

        ping.kill()
        await host.has("ping", 10)
        pong.send(signal.SIGTERM)
        await host.has("pong", 20)
        await go_on()
        for task in tasks:
            task.cancel()
    assert set(flows[0].results) == {(200, '["ping","pong"]')}
    assert set(flows[1].results) == {(200, '["pong","ping"]')}


async def test_workers_of_uvicorn(host):
    """The instance outlives a reload, and ends with the server."""
    # By default uvicorn aborts a reload if a worker needs 5 s to start, as on a busy machine.
    patient = ("--timeout-worker-healthcheck", "60")
    server = await host.serve("ping", 10, "uvicorn", "--workers", "2", *patient)
    await host.has("ping", 10)
    await replaced(server, [], 2)
    (before,) = await host.client.health.service("ping")
    old = workers(server)
    server.send(signal.SIGHUP)
    await replaced(server, old, 2)
    await host.has("ping", 10)
    (after,) = await host.client.health.service("ping")
    assert after.service.create_index == before.service.create_index
    server.send(signal.SIGTERM)
    await host.has("ping")


def test_the_fixture_gives_each_test_an_empty_registry(installed, tmp_path):
    page = (wheel.ROOT / "docs/guides/python-services.md").read_text()
    example = page.partition("## Tests")[2].split("```python\n")[1].partition("```")[0]
    again = example[example.index("def test_") :].replace("def test_", "def test_again_")
    check = "\n\ndef test_empty(registry):\n    assert registry.agent.services() == {}\n"
    (tmp_path / "test_it.py").write_text(example + again + check)
    environment = clean_environment() | {
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONPATH": str(SOURCES),
    }
    done = subprocess.run(
        [installed / "python", "-m", "pytest", "-q"],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "3 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize("name", ["ping.py", "pong.py"])
def test_an_example_is_short(name):
    assert len((SOURCES / name).read_text().splitlines()) < 15
