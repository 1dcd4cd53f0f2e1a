"""`raftreg bridge` between the real Consul and `raftreg dev`."""

import asyncio
import json
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import Any

import pytest
from click.testing import CliRunner

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from raftreg.model import BRIDGE_TIMES
from raftreg_cli.main import cli
from raftreg_cli.migration.hosts import hosts_of
from raftreg_cli.migration.plan import Side as BridgeSide
from raftreg_cli.migration.registry import Registry
from raftreg_cli.migration.transactions import change
from tests.cli.conftest import Ran, command_line
from tests.compat.sides import HTTP_PORT, Side, both
from tests.e2e.addresses import AddressBlock
from tests.examples.programs import Program, Programs
from tests.support.tools import find
from tests.support.waiting import until

pytestmark = pytest.mark.system

Sides = tuple[Side, Side]


@pytest.fixture(scope="module")
def sides(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sides]:
    """Consul and raftreg, both with the node "one"."""
    with both(tmp_path_factory.mktemp("bridge")) as started:
        yield started


def address(side: Side) -> str:
    return f"{side.host}:{HTTP_PORT}"


@pytest.fixture
def bridges(sides: Sides, tmp_path: Path) -> Iterator[Callable[[str], Program]]:
    """Starts a bridge; all are killed at the end, and their copies deleted."""
    consul, raftreg = sides
    with ExitStack() as stack:
        programs = Programs(tmp_path)
        stack.callback(programs.stop_all)

        def start(name: str) -> Program:
            options = ["--consul", address(consul), "--http-addr", address(raftreg)]
            return programs.start(name, command_line("bridge", "run", *options))

        yield start


@pytest.fixture
def run(sides: Sides) -> Callable[..., Ran]:
    """Runs a command of `raftreg bridge` with both addresses."""
    consul, raftreg = sides

    def command(name: str, *options: str) -> Ran:
        where = ("--consul", address(consul), "--http-addr", address(raftreg))
        found = CliRunner().invoke(cli, ["bridge", name, *where, *options])
        return Ran(found.exit_code, found.stdout, found.stderr)

    return command


def register(side: Side, name: str, status: str = "passing") -> None:
    """Register an instance at the agent, with a TTL check."""
    check = {"CheckID": f"of-{name}", "TTL": "10m", "Status": status}
    body = {"ID": f"{name}-1", "Name": name, "Port": 81, "Tags": ["x"], "Check": check}
    answer = side.request("PUT", "/v1/agent/service/register", json.dumps(body).encode())
    assert answer.status == 200, answer.body


def instances(side: Side, name: str) -> list[Any]:
    """Return nodes, ports, tags and health of a service."""
    answer = side.request("GET", f"/v1/health/service/{name}")
    return [
        (
            entry["Node"]["Node"],
            entry["Service"]["Port"],
            entry["Service"]["Tags"],
            max(check["Status"] == "critical" for check in entry["Checks"]),
        )
        for entry in json.loads(answer.body)
    ]


async def has(side: Side, name: str, expected: list[Any]) -> None:
    async def same() -> bool:
        found = instances(side, name)
        assert found == expected, found
        return True

    await until(f"{side.name} has {name}", same)


async def test_services_and_health_are_copied_both_ways_while_bridges_die(
    sides: Sides, bridges: Callable[[str], Program], run: Callable[..., Ran]
) -> None:
    """Two bridges run; one is killed, then the other is replaced, and nothing is copied back."""
    consul, raftreg = sides
    register(consul, "web")
    register(raftreg, "api")
    first, second = bridges("first"), bridges("second")
    await has(raftreg, "web", [("one-consul", 81, ["x"], False)])
    await has(consul, "api", [("one-raftreg", 81, ["x"], False)])

    first.kill()
    consul.request("PUT", "/v1/agent/check/fail/of-web")
    await has(raftreg, "web", [("one-consul", 81, ["x"], True)])

    second.kill()
    register(consul, "late")
    raftreg.request("PUT", "/v1/agent/service/deregister/api-1")
    shown = (await asyncio.to_thread(run, "status", "--json")).json()
    assert isinstance(shown, dict)
    assert shown["differing"] == ["one-consul", "one-raftreg"]
    third = bridges("third")
    await has(raftreg, "late", [("one-consul", 81, ["x"], False)])
    await has(consul, "api", [])
    assert instances(consul, "web") == [("one", 81, ["x"], True)]

    refused = await asyncio.to_thread(run, "end")
    assert refused.code == 5
    assert "the bridge still runs" in refused.err
    third.send(signal.SIGTERM)
    assert third.ended_within(20)
    assert "Traceback" not in third.text()

    # Killed bridges count as running until their keys end; this saves the wait.
    raftreg.request("DELETE", "/v1/kv/raftreg/bridge/?recurse")
    ended = await asyncio.to_thread(run, "end")
    assert ended.out == "Deleted the copies of 0 hosts in Consul and 1 host in raftreg.\n", ended
    assert not instances(raftreg, "web")


def test_addresses_that_are_swapped_are_refused(sides: Sides, run: Callable[..., Ran]) -> None:
    """CONSUL_HTTP_ADDR is a default for raftreg's address, and often that of Consul."""
    consul, raftreg = sides
    ran = run("status", "--http-addr", address(consul))
    assert ran.code == 2
    assert "belongs to Consul: set --http-addr to a server of raftreg" in ran.err
    ran = run("status", "--consul", address(raftreg))
    assert ran.code == 2
    assert "belongs to raftreg: set --consul to a server of Consul" in ran.err


async def test_copies_stay_while_consul_has_lost_its_data(
    sides: Sides, tmp_path: Path, run: Callable[..., Ran]
) -> None:
    """A restarted server without data lists nothing, but the ports of the services are open."""
    _, raftreg = sides
    programs = Programs(tmp_path)
    with (
        closing(AddressBlock()) as block,
        socket.create_server((f"{block.network()}.1", 9000)) as open_port,
    ):
        host = open_port.getsockname()[0]
        where = [f"-bind={host}", f"-client={host}", "-hcl=disable_update_check = true"]
        consul = [find("consul"), "agent", "-dev", "-node=lost", *where]

        async def registered() -> bool:
            """Register a node without an agent, with two instances."""
            async with RegistryClient([f"{host}:8500"], token="") as client:
                for port, name in ((9000, "open"), (9001, "closed")):
                    service = {"Service": name, "Port": port}
                    row = {"Node": "far", "Address": host, "Service": service}
                    await client.request("PUT", "/v1/catalog/register", json=row)
            return True

        async def tried() -> bool:
            try:
                return await registered()
            except RaftregError:
                return False

        try:
            old = programs.start("consul", consul)
            await until("Consul answers", tried)
            options = ["--consul", f"{host}:8500", "--http-addr", address(raftreg)]
            programs.start("bridge", command_line("bridge", "run", "--name", "lost", *options))
            for name, port in (("open", 9000), ("closed", 9001)):
                await has(raftreg, name, [("far", port, [], False)])
            old.kill()
            programs.start("consul-again", consul)
            await has(raftreg, "closed", [])
            assert instances(raftreg, "open") == [("far", 9000, [], False)]
            status = ("--consul", f"{host}:8500", "--name", "lost")
            shown = (await asyncio.to_thread(run, "status", *status)).out
            assert "held      a registry lost instances of far" in shown
            open_port.close()
            await has(raftreg, "open", [])
        finally:
            programs.stop_all()


async def test_an_address_of_consul_may_belong_to_raftreg_later(sides: Sides) -> None:
    """The host of a server of Consul has moved. Nothing is read or written there any more."""
    consul, raftreg = sides
    raftreg.request("PUT", f"/v1/kv/{BRIDGE_TIMES}moved", b"1")
    copy = next(iter(hosts_of([{"Node": "copied", "Address": "10.0.0.9"}]).values()))
    transaction = change(None, copy)
    assert transaction is not None
    for seed in range(4):  # the client asks in another order each time
        client = RegistryClient([address(raftreg), address(consul)], token="", rng=Random(seed))
        async with client:
            registry = Registry(BridgeSide.CONSUL, client, asyncio.Event(), "moved")
            assert await registry.read()
            assert client.last_good == f"http://{address(consul)}"
    async with RegistryClient([address(raftreg)], token="") as client:
        registry = Registry(BridgeSide.CONSUL, client, asyncio.Event(), "moved")
        assert "exists" in await registry.write(transaction)
        assert await client.catalog.node("copied") is None
