"""Sessions and their locks end with their host or their check."""

import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.support.waiting import until


async def _session(api: Api, member: Member, **more: str) -> str:
    body = {"TTL": "10m", "LockDelay": "0s"} | more
    return str((await api.put(member, "/v1/session/create", body)).json()["ID"])


async def _holder(api: Api, member: Member, key: str) -> str | None:
    row = (await api.get(member, f"/v1/kv/{key}")).json()[0]
    session = row.get("Session")
    return None if session is None else str(session)


async def test_sessions_of_a_dead_host_end_with_it(cluster: Cluster, api: Api) -> None:
    """A session belongs to its agent's host: when that dies its locks are free, its keys gone."""
    dies, stays = cluster.agents
    releasing = await _session(api, dies)
    deleting = await _session(api, dies, Behavior="delete")
    assert await api.kv_put(dies, "wish06/released", b"1", f"?acquire={releasing}")
    assert await api.kv_put(dies, "wish06/deleted", b"1", f"?acquire={deleting}")
    dies.kill()

    async def ended() -> bool:
        tree = await api.kv_tree(stays, "wish06/")
        return "wish06/deleted" not in tree and await _holder(api, stays, "wish06/released") is None

    await until("both locks are free", ended)


@pytest.mark.smoke
async def test_a_session_ends_when_its_check_fails(cluster: Cluster, api: Api) -> None:
    """A session that depends on a node check is gone as soon as that check is critical."""
    agent = cluster.agents[0]
    check = {"Name": "wish06", "TTL": "10m", "Status": "passing"}
    await api.put(agent, "/v1/agent/check/register", check)
    body = {"Checks": ["serfHealth", "wish06"], "LockDelay": "0s"}
    session = (await api.put(agent, "/v1/session/create", body)).json()["ID"]
    assert await api.kv_put(agent, "wish06/checked", b"1", f"?acquire={session}")
    await api.put(agent, "/v1/agent/check/fail/wish06")

    async def ended() -> bool:
        return (await api.get(agent, f"/v1/session/info/{session}")).json() == []  # type: ignore[no-any-return]

    await until("the session ends", ended)
    assert await _holder(api, agent, "wish06/checked") is None
    await api.put(agent, "/v1/agent/check/deregister/wish06")
