"""The gRPC calls of the load generator, against the real etcd."""

import base64
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from bench import etcd
from bench.cluster import Cluster, cluster
from bench.failure import BenchFailure
from bench.generator import etcd_calls
from bench.generator.jobs import Job
from tests.bench.conftest import program
from tests.support.tools import find


@pytest.fixture
async def members(tmp_path: Path) -> AsyncIterator[Cluster]:
    """Three members of etcd."""
    system = etcd.find(Path(find("etcd")))
    async with cluster(tmp_path, system=system, kind=etcd.EtcdCluster) as made:
        yield made


async def test_calls_write_and_read_keys(members: etcd.EtcdCluster) -> None:
    """Each counted write is a revision. 400 open writes exceed the first window of HTTP/2."""
    leader = members.servers[await members.leader()]
    load = {"address": leader.http, "connections": 400, "keys": 500, "seconds": 0.1, "warmup_s": 0}
    assert (await members.load(Job(kind="fill", **load))).answers == 500
    puts = await members.load(Job(kind="put", **load))
    key = base64.b64encode(b"fill/00000499").decode()
    found = await members.call(leader, "kv/range", {"key": key})
    assert base64.b64decode(found["kvs"][0]["value"]) == b"v" * 200
    assert int(found["header"]["revision"]) == 1 + 500 + puts.answers_total
    assert (await members.load(Job(kind="get-consistent", **load))).answers > 0

    await members.kill([name for name in members.servers if name != leader.name])
    assert (await members.load(Job(kind="get-stale", **load))).answers > 0, "it needs no quorum"


async def test_a_failed_call_fails_the_load(members: etcd.EtcdCluster) -> None:
    leader = members.servers[await members.leader()]
    load = {"address": leader.http, "connections": 1, "seconds": 0.1, "warmup_s": 0}
    with pytest.raises(BenchFailure, match="'no such key'"):
        await members.load(Job(kind="get-consistent", **load))

    member = (await members.call(leader, "maintenance/status", {}))["leader"]
    alarm = {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": member}
    assert await members.call(leader, "maintenance/alarm", alarm)
    with pytest.raises(BenchFailure, match="'error'"):
        await members.load(Job(kind="put", **load))


def test_loads_that_etcd_lacks_are_refused() -> None:
    with pytest.raises(ValueError, match="lock"):
        etcd_calls.calls_of(Job(kind="lock", address="127.0.0.1:1", connections=1))


def test_the_binary_is_known_by_its_version(tmp_path: Path) -> None:
    right = program(tmp_path / "right", "print('etcd Version: 3.4.23')")
    assert etcd.find(right).name == "etcd 3.4.23"
    with pytest.raises(BenchFailure, match="is not etcd"):
        etcd.find(program(tmp_path / "wrong", "print('Consul v1.8.7')"))
