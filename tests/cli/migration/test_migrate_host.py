"""A host moves from the real Consul to raftreg while programs look its service up."""

import asyncio
import json
import signal
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from tests.cli.conftest import command_line
from tests.cli.migration.test_bridge import address
from tests.compat.sides import Side, both
from tests.e2e.addresses import AddressBlock
from tests.examples.programs import Program, Programs
from tests.support.tools import find
from tests.support.waiting import until

pytestmark = pytest.mark.system

_HOST = "host-3"


class Answers:
    """Look-ups of one service at one registry.

    Attributes:
        number: Number of answers.
        lacking: Number of answers without a healthy instance.
    """

    def __init__(self) -> None:
        self.number = 0
        self.lacking = 0

    async def collect(self, client: RegistryClient) -> None:
        """Look the service up all the time."""
        while True:
            found = await client.health.service("web", passing=True)
            self.number += 1
            self.lacking += not found
            await asyncio.sleep(0.005)


@asynccontextmanager
async def looked_up(where: str) -> AsyncIterator[Answers]:
    """Look `web` up while a block runs."""
    answers = Answers()
    async with RegistryClient([where], token="") as client, asyncio.TaskGroup() as group:
        task = group.create_task(answers.collect(client))
        yield answers
        task.cancel()


async def call(where: str, method: str, path: str, body: Any = None) -> Any:
    """Send a request to an agent."""
    async with RegistryClient([where], token="") as client:
        response = await client.request(method, path, json=body)
        return response.json() if response.body else None


class Host:
    """A host on which Consul's agent and raftreg's run, beside a service at port 9000.

    Args:
        directory: For data and logs.
        address_: Its address.
        consul, raftreg: The registries.
    """

    def __init__(self, directory: Path, address_: str, consul: Side, raftreg: Side) -> None:
        self.http = f"{address_}:8500"
        self.replaced = directory / "raftreg" / "consul-replaced"
        self._address = address_
        self._programs = Programs(directory)
        self._data = directory / "consul"
        self._joins = (consul.host, address(raftreg))
        self._both = ["--consul", address(consul), "--http-addr", address(raftreg)]

    def stop(self) -> None:
        """End all programs."""
        self._programs.stop_all()

    def start_service(self) -> None:
        """Start the service."""
        server = ["http.server", "9000", "--bind", self._address]
        self._programs.start("web", [sys.executable, "-m", *server])

    def start_bridge(self, name: str) -> Program:
        """Start a bridge."""
        return self._programs.start(name, command_line("bridge", "run", *self._both))

    def start_consul(self) -> Program:
        """Start Consul's agent."""
        where = [f"-node={_HOST}", f"-bind={self._address}", f"-client={self._address}"]
        more = [f"-data-dir={self._data}", f"-retry-join={self._joins[0]}"]
        quiet = "-hcl=disable_update_check = true"
        command = [find("consul"), "agent", *where, *more, quiet]
        return self._programs.start("consul-agent", command)

    async def start_raftreg(self) -> Program:
        """Start raftreg's agent, and wait until Consul's can be stopped."""
        agent = self._programs.start(
            "raftreg-agent",
            command_line(
                *("agent", "--node", _HOST, "--bind", self._address, "--client", self._address),
                *("--join", self._joins[1], "--data-dir", str(self.replaced.parent)),
                *("--replace-consul", str(self._data)),
            ),
            env={"RAFTREG_LEASE_TTL_S": "10"},  # outlasts the stalls of a busy machine
        )
        expected = f"{_HOST}: 1 instance, as healthy as in Consul. Stop Consul's agent now.\n"
        assert await self.command("wait") == expected, agent.tail()
        return agent

    async def command(self, name: str) -> str:
        """Run a command of the bridge for this host, and return its output."""
        ran = self._programs.start(name, command_line("bridge", name, _HOST, *self._both))
        assert await asyncio.to_thread(ran.ended_within, 60)
        return ran.text()

    async def register(self) -> bool:
        """Register the service at the agent; return False while it does not answer."""
        checks = [
            {"CheckID": "http", "HTTP": f"http://{self._address}:9000/", "Interval": "1s"},
            {"CheckID": "ttl", "TTL": "10m", "Status": "passing"},
        ]
        body = {"Name": "web", "Port": 9000, "Tags": ["v1"], "Checks": checks}
        try:
            await call(self.http, "PUT", "/v1/agent/service/register", body)
        except RaftregError:
            return False
        return True

    async def register_again(self, consul: Side) -> None:
        """Write what Consul's agent sends if it synchronizes once more while it leaves."""
        check = {"CheckID": "http", "Name": "http", "Status": "passing", "ServiceID": "web"}
        service = {"ID": "web", "Service": "web", "Port": 9000, "Tags": ["v1"]}
        body = {"Node": _HOST, "Address": self._address, "Service": service, "Check": check}
        await call(address(consul), "PUT", "/v1/catalog/register", body)

    async def is_raftregs(self) -> bool:
        """Return whether raftreg's agent has the port."""
        try:
            found = await call(self.http, "GET", "/v1/agent/self")
        except RaftregError:
            return False
        return "RaftregVersion" in found["Config"] and await asyncio.to_thread(self.replaced.exists)


async def stop(agent: Program) -> None:
    """Stop an agent in order."""
    agent.send(signal.SIGTERM)
    assert await asyncio.to_thread(agent.ended_within, 30)
    assert "Traceback" not in agent.text()


def nodes(side: Side, options: str = "") -> list[str]:
    """Return the nodes with the service."""
    answer = side.request("GET", f"/v1/health/service/web{options}")
    return [entry["Node"]["Node"] for entry in json.loads(answer.body)]


@pytest.fixture(scope="module")
def sides(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Side, Side]]:
    """Consul and raftreg."""
    with both(tmp_path_factory.mktemp("move")) as started:
        yield started


@pytest.fixture
def host(tmp_path: Path, sides: tuple[Side, Side]) -> Iterator[Host]:
    """The host that moves."""
    with closing(AddressBlock()) as block:
        found = Host(tmp_path, f"{block.network()}.1", *sides)
        yield found
        found.stop()


async def test_a_host_moves_and_goes_back_without_an_answer_that_lacks_its_service(
    host: Host, sides: tuple[Side, Side]
) -> None:
    """Raftreg's agent takes over registrations, health and port from Consul's."""
    consul, raftreg = sides
    old = host.start_consul()
    await until("Consul's agent answers", host.register)
    host.start_service()
    bridge, _ = host.start_bridge("first"), host.start_bridge("second")

    async def on_both(expected: list[str], options: str = "") -> bool:
        return [nodes(side, options) for side in sides] == [expected, expected]

    async def has_followed() -> bool:
        rows = await call(address(raftreg), "GET", f"/v1/health/node/{_HOST}")
        return any(row["Output"] == "new" for row in rows)

    await until("both registries have it", partial(on_both, [_HOST], "?passing"))
    async with looked_up(address(consul)) as in_consul, looked_up(address(raftreg)) as in_raftreg:
        await stop(await host.start_raftreg())  # it was a mistake
        new = await host.start_raftreg()
        bridge.kill()
        beat = {"Status": "passing", "Output": "new"}
        await call(host.http, "PUT", "/v1/agent/check/update/ttl", beat)  # still Consul's agent
        await until("raftreg's agent follows", has_followed)
        await stop(old)
        await until("raftreg's agent has the port", host.is_raftregs)
        checks = await call(host.http, "GET", "/v1/agent/checks")
        assert {check: row["Status"] for check, row in checks.items()} == {
            "http": "passing",
            "ttl": "passing",
        }

        await host.register_again(consul)
        assert "Stop raftreg's agent and start Consul's now." in await host.command("return")
        assert _HOST not in nodes(consul), "its old health would count as that of the new start"
        await stop(new)
        host.start_consul()
        await until("only Consul's agent has it", partial(on_both, [_HOST]))
    assert min(in_consul.number, in_raftreg.number) > 50
    assert (in_consul.lacking, in_raftreg.lacking) == (0, 0)
