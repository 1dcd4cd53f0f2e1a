"""`raftreg acl enforce`: from counting missing permissions to refusing requests, under load."""

import asyncio
from pathlib import Path

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster
from tests.e2e.conftest import NewCluster
from tests.released.versions import V0_1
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
    """An agent of the released version prevents enforcement, since it would answer everybody."""
    cluster = new_cluster(servers=3, agents=2)
    settings = tmp_path / "acl.toml"
    settings.write_text(SETTINGS)
    old, _ = cluster.agents
    for member in cluster.members:
        member.flags = ["--config", str(settings)]
    old.sources, old.flags = V0_1.sources(), []
    cluster.start()
    await api.settled(cluster)
    await until("the old agent is known", lambda: _knows_old_agents(api, cluster))
    assert "is too old to enforce" in await _enforced(api, cluster)
    for member in cluster.members:
        assert (await api.request("GET", member, "/v1/kv/a?keys")).status == 404

    await old.stop()
    old.sources, old.flags = None, ["--config", str(settings)]
    cluster.start()
    await api.settled(cluster)
    done = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        loads = [tasks.create_task(_load(api, cluster, number, done)) for number in range(4)]
        await until("enforcement", lambda: _is_enforced(api, cluster))
        await until("all members refuse", lambda: _all_refuse(api, cluster))
        done.set()
    assert [failure for load in loads for failure in load.result()] == []


async def _enforced(api: Api, cluster: Cluster) -> str:
    """Switch to enforcement, and return the answer once all servers have reported."""

    async def answer() -> str | None:
        body = {"Mode": "enforce"}
        found = await api.request("PUT", cluster.servers[1], "/v1/acl/mode", body=body, headers=OWN)
        return None if "no report" in found.text or found.status in (401, 500) else found.text

    return await until("an answer to the switch", answer)


async def _knows_old_agents(api: Api, cluster: Cluster) -> bool:
    found = await api.request("GET", cluster.servers[1], "/v1/acl/mode", headers=OWN)
    return found.status == 200 and bool(found.json()["OldAgents"])


async def _is_enforced(api: Api, cluster: Cluster) -> bool:
    """Switch to enforcement. The servers may not have noticed yet that the old agent has gone."""
    return await _enforced(api, cluster) == "true"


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
