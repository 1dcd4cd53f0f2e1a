"""Removal of a live server, with enforced access control."""

from pathlib import Path

from tests.e2e.api import Api
from tests.e2e.conftest import NewCluster
from tests.support.waiting import eventually, until

_SECRET = "6f1b6a0e-0a1e-4d5a-8c1a-222222222222"
_TOKEN = {"X-Consul-Token": _SECRET}


async def test_its_host_leaves_the_catalog_and_its_process_ends(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    cluster = new_cluster(servers=2)
    settings = tmp_path / "acl.toml"
    settings.write_text(
        f'[acl]\nenabled = true\nenforce = true\n[acl.tokens]\ninitial_management = "{_SECRET}"\n'
    )
    for server in cluster.servers:
        server.flags = ["--config", str(settings)]
    cluster.start()
    stays, goes = cluster.servers

    async def lists(*names: str) -> bool:
        answer = await api.request("GET", stays, "/v1/catalog/nodes", headers=_TOKEN)
        return answer.status == 200 and tuple(row["Node"] for row in answer.json()) == names

    async def leave(headers: dict[str, str]) -> int:
        return (await api.request("PUT", goes, "/v1/agent/leave", headers=headers)).status

    await until("both hosts", lambda: lists(stays.name, goes.name))
    path = f"/v1/operator/raft/peer?id={goes.name}"
    assert (await api.request("DELETE", stays, path, headers=_TOKEN)).status == 200
    await until("the host to leave the catalog", lambda: lists(stays.name))
    assert await leave({}) == 403
    assert await leave(_TOKEN) == 200
    await eventually(lambda: not goes.running)
    assert await goes.stop() == 0
