"""`raftreg acl enforce`: from counting missing permissions to refusing requests, under load."""

import asyncio
from pathlib import Path

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster
from tests.e2e.conftest import NewCluster
from tests.support.waiting import until

SECRET = "6f1b6a0e-0a1e-4d5a-8c1a-111111111111"
OWN = {"X-Consul-Token": SECRET}
SETTINGS = f"""
[acl]
enabled = true
enforce = false
[acl.tokens]
initial_management = "{SECRET}"
agent = "{SECRET}"
"""


async def test_requests_with_a_token_go_on_while_the_others_are_refused(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    cluster = new_cluster(servers=3, agents=2)
    settings = tmp_path / "acl.toml"
    settings.write_text(SETTINGS)
    for member in cluster.members:
        member.flags = ["--config", str(settings)]
    cluster.start()
    await api.settled(cluster)
    await until("access control", lambda: _switches(api, cluster, "audit"))
    for member in cluster.members:
        assert (await api.request("GET", member, "/v1/kv/a?keys")).status == 404

    done = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        loads = [tasks.create_task(_load(api, cluster, number, done)) for number in range(4)]
        await until("enforcement", lambda: _switches(api, cluster, "enforce"))
        await until("all members refuse", lambda: _all_refuse(api, cluster))
        done.set()
    assert [failure for load in loads for failure in load.result()] == []


async def _switches(api: Api, cluster: Cluster, mode: str) -> bool:
    body = {"Mode": mode}
    found = await api.request("PUT", cluster.servers[1], "/v1/acl/mode", body=body, headers=OWN)
    return found.text == "true"


async def _all_refuse(api: Api, cluster: Cluster) -> bool:
    answers = [await api.request("GET", member, "/v1/kv/a") for member in cluster.members]
    return all(answer.status == 403 for answer in answers)


async def _load(api: Api, cluster: Cluster, number: int, done: asyncio.Event) -> list[str]:
    """Write and read a key at each member in turn; return the failures."""
    failures = []
    while not done.is_set():
        for member in cluster.members:
            path = f"/v1/kv/load/{number}"
            for method, body in (("PUT", "1"), ("GET", None)):
                answer = await api.request(method, member, path, body=body, headers=OWN)
                if answer.status != 200:
                    failures.append(f"{member.name}: {answer.status} {answer.text}")
    return failures
