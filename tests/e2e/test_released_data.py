"""Data that a released version has written opens whole in this one.

`tests/released/format-1.tar.gz` holds the data directories of three servers (s1 to s3) and an agent
(a1), a snapshot (`backup.snap`), and `dump.json`: what the released version answered about them.
"""

from __future__ import annotations

import asyncio
import shutil
import tarfile
from operator import itemgetter
from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.conftest import NewCluster
from tests.support.tools import extract
from tests.support.waiting import until

ARCHIVE = Path(__file__).parents[1] / "released" / "format-1.tar.gz"
KINDS = ("proxy-defaults", "service-defaults", "service-intentions", "service-resolver")
KINDS = (*KINDS, "service-router", "service-splitter")


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    """The unpacked archive."""
    directory = tmp_path_factory.mktemp("released")
    with tarfile.open(ARCHIVE) as files:
        extract(files, directory)
    return directory


def contained(old: Any, new: Any) -> bool:
    """Tell whether an answer still has what it had; new fields and other empty values are fine."""
    if isinstance(old, dict) and isinstance(new, dict):
        return all(contained(value, new.get(name)) for name, value in old.items())
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(map(contained, old, new))
    return old == new or (not old and not new)


async def contents(api: Api, server: Member, old: dict[str, Any]) -> dict[str, Any]:
    """Ask a server for all that `dump.json` tells of, in its form."""

    async def rows(path: str, *fields: str) -> list[Any]:
        answer = (await api.get(server, f"{path}?stale")).json()
        return sorted(([row[field] for field in fields] for row in answer), key=repr)

    async def same(path: str) -> Any:
        return (await api.get(server, path)).json()

    found = {f"config/{kind}": await same(f"/v1/config/{kind}?stale") for kind in KINDS}
    found["kv"] = sorted(await same("/v1/kv/?recurse&stale"), key=itemgetter("Key"))
    found["versions"] = len(await same("/v1/mesh/config/service-defaults/api/versions?stale"))
    found["intentions"] = await same("/v1/connect/intentions")
    found["queries"] = await same("/v1/query")
    found["events"] = await rows("/v1/event/list", "Name", "Payload")
    roots = (await same("/v1/connect/ca/roots"))["Roots"]
    found["roots"] = [[root["ID"], root["RootCert"]] for root in roots]
    found["nodes"] = {
        name: [
            await rows(f"/v1/health/node/{name}", "CheckID", "Status", "ServiceID"),
            await same(f"/v1/catalog/node/{name}?stale"),
        ]
        for name in old["nodes"]
    }
    return found


def recorded(released: Path) -> dict[str, Any]:
    """Read `dump.json`."""
    old: dict[str, Any] = msgspec.json.decode((released / "dump.json").read_bytes())
    old["kv"].sort(key=itemgetter("Key"))
    return old


def differing(old: dict[str, Any], new: dict[str, Any]) -> list[str]:
    """Name the tables of `dump.json` that are no longer whole."""
    return [table for table, rows in old.items() if not contained(rows, new.get(table))]


async def test_data_directories_open_whole(api: Api, new_cluster: NewCluster, released: Path):
    """Servers and an agent start on the data of the released version, at other addresses."""
    cluster: Cluster = new_cluster(servers=3, agents=1)
    for member, name in zip(cluster.members, ("s1", "s2", "s3", "a1"), strict=True):
        member.name = name
        shutil.copytree(released / name, member.data_dir)
    cluster.start()
    await api.leader(cluster)
    old = recorded(released)
    services = set(old.pop("agent-services"))

    async def agent_knows() -> bool:
        return (
            set(services) <= (await api.get(cluster.agents[0], "/v1/agent/services")).json().keys()
        )

    await until("the agent's registrations", agent_knows)
    for server in cluster.servers:
        assert differing(old, await contents(api, server, old)) == [], server.name


async def test_a_snapshot_restores_whole(api: Api, new_cluster: NewCluster, released: Path):
    """A backup of the released version fills a new cluster."""
    cluster: Cluster = new_cluster(servers=1)
    cluster.start()
    await api.leader(cluster)
    (server,) = cluster.servers
    backup = await asyncio.to_thread((released / "backup.snap").read_bytes)
    answer = await api.request("PUT", server, "/v1/snapshot", data=backup)
    assert answer.status == 200, answer.text
    old = recorded(released)
    del old["agent-services"]  # of an agent's own data directory
    del old["events"]  # a restore does not announce old events again
    assert differing(old, await contents(api, server, old)) == []
