"""Servers find each other by host names that have several addresses, or change them."""

import asyncio
import socket
from collections import Counter
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from raftreg.raft.network import names
from raftreg.raft.network.peers import Address
from tests.raft.network.transport_rig import Node, running
from tests.raft.replica_rig import Cluster, cluster_in
from tests.support.ports import free_port
from tests.support.waiting import eventually


class Zone:
    """Resolver whose records the test changes."""

    def __init__(self) -> None:
        self.records: dict[str, list[str]] = {}
        self.lookups: Counter[str] = Counter()

    async def look_up(self, host: str) -> list[str]:
        """See `names.look_up`."""
        self.lookups[host] += 1
        if host not in self.records:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self.records[host]

    async def asked_again(self, host: str) -> None:
        """Wait until the present records of a name have been used."""
        before = self.lookups[host]
        await eventually(lambda: self.lookups[host] > before + 1)


@pytest.fixture
def zone(monkeypatch: pytest.MonkeyPatch) -> Zone:
    made = Zone()
    monkeypatch.setattr(names, "look_up", made.look_up)
    return made


def _place(cluster: Cluster, port: int, **last_bytes: int) -> list[str]:
    """Give servers addresses with one port, and return the addresses."""
    cluster.hosts |= {name: (f"127.0.23.{byte}", port) for name, byte in last_bytes.items()}
    return [cluster.hosts[name][0] for name in last_bytes]


async def _is_whole(cluster: Cluster, word: bytes) -> None:
    await cluster.replicas[await cluster.leader()].propose(word)
    await cluster.all_have(word)


async def test_one_name_serves_for_founding_moving_and_replacing(
    tmp_path: Path, zone: Zone
) -> None:
    port = free_port()
    async with cluster_in(tmp_path, seeds=(f"servers.test:{port}",)) as cluster:
        zone.records["servers.test"] = ["::1", *_place(cluster, port, a=1, b=2, c=3)]
        for name in "abc":
            await cluster.start(name, expect=3)
        await _is_whole(cluster, b"founded")

        for name in "abc":
            await cluster.kill(name)
        moved = _place(cluster, port, a=4, b=5, c=6)
        for name in "abc":
            await cluster.start(name, expect=3)
        await zone.asked_again("servers.test")
        zone.records["servers.test"] = moved
        await _is_whole(cluster, b"moved")

        await cluster.kill("c")
        cluster.wipe("c")
        _place(cluster, port, c=7)
        await cluster.start("c")
        await _is_whole(cluster, b"replaced")
        assert cluster.words["c"].words == [b"founded", b"moved", b"replaced"]


async def test_advertised_names_outlive_a_swap_with_stale_records(
    tmp_path: Path, zone: Zone
) -> None:
    """Each server first finds itself behind the name of the other one."""
    port = free_port()
    async with cluster_in(tmp_path, seeds=(f"a.test:{port}", f"b.test:{port}")) as cluster:

        async def start(**last_bytes: int) -> dict[str, list[str]]:
            _place(cluster, port, **last_bytes)
            for name in "ab":
                await cluster.start(name, expect=2, advertise_host=f"{name}.test")
            return {f"{name}.test": [cluster.hosts[name][0]] for name in "ab"}

        zone.records = await start(a=1, b=2)
        await _is_whole(cluster, b"founded")
        for name in "ab":
            await cluster.kill(name)
        await start(a=2, b=1)
        await _is_whole(cluster, b"swapped")

        await cluster.kill("b")
        _place(cluster, port, b=3)
        await cluster.start("b", advertise_host="b.test", seeds=())
        zone.records = {"a.test": ["127.0.23.2"], "b.test": ["127.0.23.3"]}
        await _is_whole(cluster, b"moved")


@pytest.mark.parametrize("advertises_names", [False, True])
async def test_pods_that_exchange_addresses_while_dns_lags_keep_a_majority(
    tmp_path: Path, zone: Zone, advertises_names: bool
) -> None:
    """The stale name of a leads to b, and then to c. Later a and b need each other."""
    port = free_port()
    async with cluster_in(tmp_path, seeds=tuple(f"{n}.test:{port}" for n in "abc")) as cluster:

        async def restart(**last_bytes: int) -> None:
            for name in last_bytes.keys() & cluster.replicas.keys():
                await cluster.kill(name)
            _place(cluster, port, **last_bytes)
            for name in last_bytes:
                host = f"{name}.test" if advertises_names else ""
                await cluster.start(name, expect=3, advertise_host=host)

        def update_dns() -> None:
            zone.records = {f"{name}.test": [host] for name, (host, _) in cluster.hosts.items()}

        await restart(a=1, b=2, c=3)
        update_dns()
        await _is_whole(cluster, b"founded")
        await restart(a=2, b=1)
        await _is_whole(cluster, b"swapped")
        await restart(a=4, c=1, b=2)
        await zone.asked_again("a.test")
        await cluster.kill("c")
        await restart(a=5)
        update_dns()
        await _is_whole(cluster, b"two of three")


@pytest.mark.parametrize("wrong", "ac")
async def test_a_name_that_leads_nowhere_and_then_to_a_wrong_server_is_not_given_up(
    zone: Zone, wrong: str
) -> None:
    """The wrong one is the dialling server itself, or a peer that is connected already."""
    a, b, c = (Node(name) for name in "abc")
    port, hosts = free_port(), {"a": "127.0.23.1", "b": "127.0.23.2", "c": "127.0.23.3"}
    for node in (a, b, c):
        node.transport.address = Address(hosts[node.name], port)
    async with running(a, b, c):
        zone.records["c.test"] = [hosts["c"]]
        a.transport.set_peers({name: Address(f"{name}.test", port) for name in "bc"})
        await eventually(lambda: a.is_connected(c))
        zone.records["b.test"] = [hosts[wrong]]
        await zone.asked_again("b.test")
        zone.records["b.test"] = [hosts["b"]]
        await eventually(lambda: ("connected", "b") in a.events)
        assert a.events == [("connected", "c"), ("connected", "b")]


async def test_moved_servers_that_know_only_one_other_all_meet(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin("a", "b", "c")
        for name in "abc":
            await cluster.kill(name)
        port = free_port()
        (first, *_) = _place(cluster, port, a=1, b=2, c=3)
        for name in "abc":
            await cluster.start(name, seeds=(f"{first}:{port}",))
        b, c = cluster.replicas["b"].transport, cluster.replicas["c"].transport
        await eventually(lambda: b.connected(cluster.id_of("c")))
        await eventually(lambda: c.connected(cluster.id_of("b")))
        await _is_whole(cluster, b"moved")


async def test_an_address_that_led_to_this_server_is_dialled_again() -> None:
    """A load balancer leads to another server each time."""
    a, b = Node("a"), Node("b")
    targets = [a, a, b]

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(4096):
            writer.write(data)
        writer.close()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target = (targets.pop(0) if targets else b).address
        back, forth = await asyncio.open_connection(target.host, target.port)
        await asyncio.gather(copy(reader, forth), copy(back, writer), return_exceptions=True)

    async with await asyncio.start_server(relay, "127.0.0.1") as balancer, running(a, b):
        a.transport.set_seeds([Address(*balancer.sockets[0].getsockname())])
        await eventually(lambda: a.events)
        assert a.events == [("connected", "b")]


async def test_a_connection_outlives_its_record_and_a_failure_of_dns(zone: Zone) -> None:
    a, b = Node("a"), Node("b")
    async with running(a, b):
        a.transport.set_peers({"b": Address("b.test", b.address.port)}, seeks=True)
        await zone.asked_again("b.test")
        zone.records["b.test"] = [b.address.host]
        await eventually(lambda: a.is_connected(b))
        zone.records["b.test"] = ["127.0.23.9"]
        await zone.asked_again("b.test")
        zone.records.clear()
        await zone.asked_again("b.test")
        assert a.events == [("connected", "b")]


async def test_unused_addresses_are_not_reported_while_all_are_connected(zone: Zone) -> None:
    a, b = Node("a"), Node("b")
    async with running(a, b):
        zone.records["b.test"] = [b.address.host]
        a.transport.set_peers({"b": Address("b.test", b.address.port)})
        await eventually(lambda: a.is_connected(b))
        with capture_logs() as logged:
            zone.records["b.test"] += ["127.0.23.9", "::1", f"::ffff:{b.address.host}"]
            await zone.asked_again("b.test")
        assert logged == []


async def test_names_are_resolved_by_the_system() -> None:
    assert "127.0.0.1" in await names.look_up("localhost")
