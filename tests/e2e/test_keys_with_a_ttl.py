"""Keys that end by themselves, in their time, whatever happens to the servers."""

from __future__ import annotations

import asyncio

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.support.waiting import until

TTL_S = 6


async def _there(api: Api, member: Member, key: str) -> bool:
    answer = await api.get(member, f"/v1/kv/{key}")
    assert answer.status in (200, 404), answer.text
    return answer.status == 200


async def _gone(api: Api, member: Member, key: str) -> None:
    async def gone() -> bool:
        return not await _there(api, member, key)

    await until(f"{key} is gone", gone, poll_s=0.2)


async def test_a_key_ends_in_its_time_over_the_death_of_leaders(cluster: Cluster, api: Api) -> None:
    """Renewed, it lives on under a new leader; left alone, it ends, and never before its time.

    The TTL is short only after the last renewal, so that no step has to beat it.
    """
    agent = cluster.agents[0]
    now = asyncio.get_running_loop().time
    key = "wish15/heartbeat"
    assert await api.kv_put(agent, key, b"alive", "?ttl=1h")
    shown = await api.get(agent, f"/v1/kv/{key}")
    assert shown.json()[0]["TTL"] == "1h0m0s"

    leader = await api.leader(cluster)
    leader.kill()
    await api.leader(cluster, cluster.others(leader))
    assert await api.kv_put(agent, key, b"", "?renew")
    assert (await api.get(agent, f"/v1/kv/{key}")).index == shown.index, "a renewal is no news"

    leader = await api.settled(cluster)
    renewed_at = now()
    assert await api.kv_put(agent, key, b"", f"?renew&ttl={TTL_S}s")
    seen = await api.get(agent, f"/v1/kv/{key}")
    leader.kill()
    if seen.status == 200:
        seen = await api.get(agent, f"/v1/kv/{key}?index={seen.index}&wait=5m", limit_s=120.0)
    assert (seen.status, seen.body) == (404, b""), "a watch gets the end, and nothing before"
    assert now() - renewed_at >= TTL_S, "the key ended before its time"
    assert seen.index > shown.index
    assert not await api.kv_put(agent, key, b"", "?renew")


async def test_deadlines_survive_the_end_of_all_servers(cluster: Cluster, api: Api) -> None:
    """All servers die at once: keys come back with what was left of their terms, then end."""
    agent = cluster.agents[1]
    assert await api.kv_put(agent, "wish15/short", b"x", f"?ttl={TTL_S}s")
    assert await api.kv_put(agent, "wish15/long", b"x", "?ttl=1h")
    cluster.kill(cluster.servers)
    await api.settled(cluster)
    left = (await api.get(agent, "/v1/kv/wish15/long")).headers["X-Raftreg-Expires-In"]
    assert left.startswith("59m"), left
    await _gone(api, agent, "wish15/short")
    for server in cluster.servers:
        assert await _there(api, server, "wish15/long")
    assert await api.kv_put(agent, "wish15/long", b"for ever")
    assert "TTL" not in (await api.get(agent, "/v1/kv/wish15/long")).json()[0]


async def test_a_value_that_is_too_large_is_refused_with_the_limit(
    cluster: Cluster, api: Api
) -> None:
    """The text names the size and the limit, at a server and through an agent."""
    data = b"x" * (512 * 1024 + 1)
    for member in (cluster.servers[0], cluster.agents[0]):
        answer = await api.request("PUT", member, "/v1/kv/wish15/large", data=data)
        assert answer.status == 413
        assert "524289 bytes" in answer.text
        assert "524288 bytes" in answer.text
