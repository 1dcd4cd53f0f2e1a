"""A whole datacenter moves from Consul to raftreg while its programs look services up."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path

import pytest

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from tests.cli.migration.datacenter import (
    ADMIN,
    KEY,
    PROGRAM,
    RAFTREG_HTTP,
    SERVICE_PORT,
    Datacenter,
    Host,
    LookUps,
)
from tests.e2e.addresses import AddressBlock
from tests.support.streams import stream_server
from tests.support.waiting import until

pytestmark = pytest.mark.system

READ = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'


@pytest.fixture
def datacenter(tmp_path: Path) -> Iterator[Datacenter]:
    """Three hosts with servers, and another one."""
    with closing(AddressBlock()) as block:
        found = Datacenter(tmp_path, [f"{block.network()}.1" for _ in range(4)], servers=3)
        yield found
        found.programs.stop_all()


@asynccontextmanager
async def services(hosts: list[Host]) -> AsyncIterator[None]:
    """Accept connections to the service of each host while a block runs."""

    async def hang_up(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    async with AsyncExitStack() as listening:
        for host in hosts:
            await listening.enter_async_context(stream_server(hang_up, host.address, SERVICE_PORT))
        yield


async def serves_tokens(host: Host) -> bool:
    """Return whether Consul's agent has left its "legacy mode". Each does so at its own time."""
    try:
        await host.request("GET", "/v1/acl/tokens")
    except RaftregError:
        return False
    return True


async def create_tokens(host: Host) -> None:
    """Create the tokens of programs in Consul."""
    own = 'service "web" { policy = "write" } key_prefix "config/" { policy = "write" }'
    rules = {"web": f"{own} {READ}", "discovery": READ}
    for name, text in rules.items():
        await host.request("PUT", "/v1/acl/policy", {"Name": name, "Rules": text})
    token = {"SecretID": PROGRAM, "Description": "web", "Policies": [{"Name": "web"}]}
    await host.request("PUT", "/v1/acl/token", token)
    anonymous = {"Description": "Anonymous Token", "Policies": [{"Name": "discovery"}]}
    await host.request("PUT", "/v1/acl/token/00000000-0000-0000-0000-000000000002", anonymous)


async def has_no_bridge(datacenter: Datacenter) -> bool:
    """Return whether no bridge counts as running. A killed one does for 15 s."""
    return "does not run" in await datacenter.run("status")


async def fill_consul(hosts: list[Host]) -> None:
    """Wait for a leader of Consul, and register everything that programs look up."""
    for host in hosts:
        await until(f"Consul serves tokens on {host.name}", partial(serves_tokens, host))
    await create_tokens(hosts[0])
    await register_external(hosts[0])
    await hosts[0].request("PUT", f"/v1/kv/{KEY}", 1)
    for host in hosts:
        await until(f"{host.name} is registered", host.register)
    for host in hosts:
        await until("all are healthy", partial(has_all, host.http, len(hosts)))


async def register_external(host: Host) -> None:
    """Register a node without an agent in Consul."""
    check = {"Name": "port", "ServiceID": "db", "Definition": {"TCP": "127.0.0.1:1"}}
    await host.request(
        "PUT",
        "/v1/catalog/register",
        {"Node": "db", "Address": "10.0.0.9", "Service": {"Service": "db"}, "Check": check},
    )


async def has_all(address: str, number: int) -> bool:
    """Return whether a registry shows this many healthy instances."""
    async with RegistryClient([address], token=ADMIN) as client:
        try:
            return len(await client.health.service("web", passing=True)) == number
        except RaftregError:
            return False


@pytest.mark.full
async def test_all_hosts_move_without_a_failed_look_up(datacenter: Datacenter) -> None:
    """A bridge, an agent and a server are killed on the way, and a host goes back."""
    hosts, servers = datacenter.hosts, datacenter.servers
    first = hosts[3]
    for host in hosts:
        datacenter.start_consul(host)
    async with services(hosts):
        raftreg = [datacenter.start_server(host) for host in servers]
        await fill_consul(hosts)
        for host in servers:  # a bridge does not start without both registries
            await until("raftreg runs", partial(has_all, f"{host.address}:{RAFTREG_HTTP}", 0))
        looked_up = LookUps(hosts)
        async with asyncio.TaskGroup() as group:
            asking = group.create_task(looked_up.run())
            bridges = [datacenter.start_bridge(), datacenter.start_bridge()]
            for host in servers:
                address = f"{host.address}:{RAFTREG_HTTP}"
                await until("raftreg has copies", partial(has_all, address, len(hosts)))
            assert "written" in await datacenter.run("import", "--write")
            await datacenter.run("share-keys")

            looked_up.step = "one moves"
            await move(datacenter, looked_up, [first])
            bridges[0].kill()
            first.agent.kill()
            datacenter.start_agent(first)
            await until("the killed agent is back", first.is_raftregs)

            looked_up.step = "a server is killed"
            raftreg[0].kill()
            raftreg[0] = datacenter.start_server(servers[0])

            looked_up.step = "it goes back"
            assert "start Consul's now" in await datacenter.run("return", first.name)
            await asyncio.to_thread(first.agent.stop)
            (first.directory / "agent" / "consul-replaced").unlink()
            looked_up.changing.add(first)
            datacenter.start_consul(first)
            await until("Consul's agent is back", partial(has_all, first.http, len(hosts)))
            looked_up.changing.clear()

            looked_up.step = "the others move"
            await prepare(datacenter, [first, *servers])
            await stop_consul(datacenter, looked_up, [first])
            await datacenter.run("switch", "--locks")
            await asyncio.to_thread(bridges[1].stop)
            await until("the killed bridge is forgotten", partial(has_no_bridge, datacenter))
            order = (await datacenter.run("finish")).strip().rpartition("order: ")[2].split(", ")
            looked_up.step = "Consul stops"
            await stop_consul(
                datacenter, looked_up, sorted(servers, key=lambda each: order.index(each.name))
            )
            asking.cancel()
        (check,) = await first.request("GET", "/v1/health/node/db")
        assert check["Definition"]["TCP"] == "127.0.0.1:1"
    assert not looked_up.wrong
    assert min(looked_up.number.values()) >= 200
    assert not [host for host in hosts if host.consul.running]


async def move(datacenter: Datacenter, looked_up: LookUps, hosts: list[Host]) -> None:
    """Replace Consul's agents on some hosts."""
    await prepare(datacenter, hosts)
    await stop_consul(datacenter, looked_up, hosts)


async def prepare(datacenter: Datacenter, hosts: list[Host]) -> None:
    """Start raftreg's agents beside Consul's, and wait until those can be stopped."""
    for host in hosts:
        datacenter.start_agent(host)
    for host in hosts:
        assert "Stop Consul's agent now." in await datacenter.run("wait", host.name)


async def stop_consul(datacenter: Datacenter, looked_up: LookUps, hosts: list[Host]) -> None:
    """Stop Consul's agents, and wait until raftreg's have their ports."""
    for host in hosts:
        looked_up.changing.add(host)
        await datacenter.stop_consul(host)
    for host in hosts:
        await until(f"{host.name} has moved", host.is_raftregs)
    looked_up.changing.clear()
