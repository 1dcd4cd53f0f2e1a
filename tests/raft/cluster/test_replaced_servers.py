"""Servers in containers get new names and addresses, and leave no former self among the voters."""

from pathlib import Path

import pytest

from raftreg.raft.api import Server
from raftreg.raft.cluster.membership import Configuration
from tests.raft.replica_rig import STEP_S, Cluster, cluster_in
from tests.support.waiting import eventually

THREE = Configuration.of(Server(id=name.upper(), name=name, address=f"{name}:1") for name in "abc")


@pytest.mark.parametrize(
    ("name", "address", "expect", "present", "replaced"),
    [
        ("c", "d:1", 0, "AB", "C"),
        ("c", "b:1", 3, "A", "C"),
        ("d", "c:1", 0, "AB", "C"),
        ("d", "c:1", 3, "A", "C"),
        ("d", "d:1", 3, "AB", "C"),
        ("d", "c:1", 3, "ABC", None),
        ("c", "d:1", 3, "ABC", None),
        ("b", "c:1", 3, "AB", None),
        ("d", "d:1", 0, "AB", None),
        ("d", "d:1", 5, "AB", None),
        ("d", "d:1", 3, "A", None),
    ],
)
def test_the_member_that_a_new_server_replaces(name, address, expect, present, replaced):
    new = Server(id="new", name=name, address=address)
    found = THREE.replaced_by(new, expect, present.__contains__)
    assert (found and found.id) == replaced


@pytest.mark.parametrize(
    ("told", "names"),
    [
        ({"A": "x"}, "xbc"),
        ({"A": "b", "B": "a"}, "bac"),
        ({"A": "c", "B": "x"}, "axc"),
        ({"A": "x", "B": "x", "C": "a"}, "abc"),
    ],
)
def test_names_stay_unique_and_addresses_always_follow(told, names):
    after = THREE.described(Server(id=at, name=name, address="new:1") for at, name in told.items())
    assert "".join(server.name for server in after.servers) == names
    assert {server.id for server in after.servers if server.address == "new:1"} == set(told)
    assert after.voters() == THREE.voters()


async def _restart_as(cluster: Cluster, names: dict[str, str]) -> None:
    for old in names:
        await cluster.kill(old)
        (cluster.folder / old).rename(cluster.folder / f"{old}.volume")
    cluster.hosts = {names[old]: host for old, host in cluster.hosts.items()}
    for old, new in names.items():
        (cluster.folder / f"{old}.volume").rename(cluster.folder / new)
        await cluster.start(new, expect=3)


async def _voters_are_the_running_servers(cluster: Cluster) -> None:
    def agree() -> bool:
        running = {(cluster.id_of(name), name, True) for name in cluster.replicas}
        seen = (replica.status().servers for replica in cluster.replicas.values())
        return all({(it.id, it.name, it.voter) for it in each} == running for each in seen)

    await eventually(agree, STEP_S)


async def test_members_take_new_names_and_an_empty_server_takes_an_address(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin("a", "b", "c")
        await cluster.replicas["a"].propose(b"kept")
        for names in ({"a": "x", "b": "y", "c": "z"}, {"x": "y", "y": "x", "z": "z"}):
            await _restart_as(cluster, names)
            await _voters_are_the_running_servers(cluster)
        await cluster.kill("z")
        cluster.hosts["empty"] = cluster.hosts.pop("z")
        await cluster.start("empty")
        await _voters_are_the_running_servers(cluster)
        await cluster.all_have(b"kept")


async def test_all_servers_are_replaced_in_turn_under_new_names_elsewhere(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin("a", "b", "c")
        await cluster.replicas["a"].propose(b"kept")
        for old, new in zip("abc", "xyz", strict=True):
            await cluster.kill(old)
            cluster.place(new)
            await cluster.start(new, expect=3)
            await _voters_are_the_running_servers(cluster)
        await cluster.all_have(b"kept")
