"""Errors that callers get after failures, and the effects of the failed requests."""

import asyncio
from typing import Any

import pytest

from raftreg.runtime.clock import new_id
from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.support.waiting import until

_KV_BYTES_MAX = 512 * 1024


def _request_id(sequence: int = 1) -> dict[str, str]:
    return {"X-Raftreg-Request-Id": f"{new_id()}/{sequence}/{sequence}"}


async def test_a_named_write_is_repeated_at_another_server_after_the_leaders_death(
    cluster: Cluster, api: Api
) -> None:
    """The leader dies with the answer: the repetition elsewhere gives the same session, not two."""
    name = _request_id()
    body: dict[str, Any] = {"Name": "repeated", "TTL": "60s"}
    leader = await api.leader(cluster)
    path = "/v1/session/create"
    sent = await api.request("PUT", leader, path, body=body, headers=name)
    leader.kill()
    survivors = cluster.others(leader)
    await api.leader(cluster, survivors)
    answers = await asyncio.gather(
        *(api.request("PUT", server, path, body=body, headers=name) for server in survivors)
    )
    assert {answer.json()["ID"] for answer in answers} == {sent.json()["ID"]}
    sessions = (await api.get(survivors[0], "/v1/session/list")).json()
    assert [row["Name"] for row in sessions].count("repeated") == 1


@pytest.mark.parametrize("kind", ["server", "agent"])
async def test_wrong_requests_get_the_status_and_text_that_clients_know(
    cluster: Cluster, api: Api, kind: str
) -> None:
    """400, 404, 405, 413 and 500, in plain text, at servers and agents alike."""
    member = cluster.servers[0] if kind == "server" else cluster.agents[0]
    large = b"x" * (_KV_BYTES_MAX + 1)
    expected = [
        ("PUT", "/v1/kv/large", large, 413, "too large"),
        ("PUT", "/v1/kv/large", large, 413, "524289 bytes"),
        ("PUT", "/v1/kv/large", large, 413, "524288 bytes"),
        ("PUT", "/v1/kv/", b"x", 400, "Missing key name"),
        ("GET", "/v1/kv/x?index=nonsense", None, 400, "Invalid index"),
        ("GET", "/v1/kv/x?wait=nonsense&index=1", None, 400, "Invalid wait time"),
        ("GET", "/v1/kv/x?stale&consistent", None, 400, "stale"),
        ("GET", "/v1/session/create", None, 405, "method GET not allowed"),
        ("GET", "/v1/nowhere", None, 404, ""),
        ("PUT", "/v1/kv/x?acquire=nobody", b"", 500, "invalid session"),
        ("PUT", "/v1/session/create", b'{"TTL": "1s"}', 500, "TTL"),
        ("PUT", "/v1/catalog/register", b"{broken", 400, "decode"),
        ("GET", "/v1/catalog/nodes?dc=elsewhere", None, 500, "No path to datacenter"),
    ]
    for method, path, data, status, text in expected:
        answer = await api.request(method, member, path, data=data)
        assert answer.status == status, (method, path, answer)
        assert text.lower() in answer.text.lower(), (method, path, answer)
        assert answer.headers["Content-Type"].startswith("text/plain"), (path, answer.headers)
    assert (await api.get(member, "/v1/kv/large")).status == 404
    whole = b"x" * _KV_BYTES_MAX
    assert (await api.request("PUT", member, "/v1/kv/whole", data=whole)).json() is True
    assert (await api.get(member, "/v1/kv/whole?raw")).body == whole


class Callers:
    """Clients of one agent that take no failure.

    Attributes:
        failures: What they were told instead of an answer.
        done: How many requests of each kind were answered.
    """

    def __init__(self, api: Api, agent: Member) -> None:
        self._api = api
        self._agent = agent
        self.failures: list[str] = []
        self.done = {"GET": 0, "PUT": 0}
        self.going_on = True

    async def call(self, method: str, path: str) -> None:
        """Sends requests one after the other."""
        while self.going_on:
            data = b"x" if method == "PUT" else None
            answer = await self._api.request(method, self._agent, path, data=data)
            if answer.status != 200 or (method == "PUT" and answer.json() is not True):
                self.failures.append(f"{method} {path}: {answer.status} {answer.text}")
            self.done[method] += 1
            await asyncio.sleep(0.01)  # a share of the machine for the others

    async def some_more(self) -> None:
        """Waits for further answers of each kind."""
        before = dict(self.done)

        async def reached() -> bool:
            return all(self.done[kind] > before[kind] + 10 for kind in before)

        await until("further requests", reached)


async def test_callers_of_an_agent_see_no_error_while_servers_die(
    cluster: Cluster, api: Api
) -> None:
    """Each server is killed and restarted in turn: all reads and writes at an agent succeed."""
    agent = cluster.agents[0]
    await api.register(agent, "sheltered")
    await api.kv_put(agent, "sheltered/key", b"x")
    callers = Callers(api, agent)
    async with asyncio.TaskGroup() as group:
        group.create_task(callers.call("GET", "/v1/kv/sheltered/key"))
        group.create_task(callers.call("GET", "/v1/health/service/sheltered?passing"))
        group.create_task(callers.call("PUT", "/v1/kv/sheltered/written"))
        try:
            for server in cluster.servers:
                server.kill()
                await api.leader(cluster, cluster.others(server))
                await callers.some_more()
                await api.settled(cluster)
        finally:
            callers.going_on = False
    assert callers.failures == []
