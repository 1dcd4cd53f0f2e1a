"""Names of services and nodes are found in any letter case, and shown as they were registered."""

import asyncio
from typing import Any

import pytest

from raftreg.errors import NoLeader
from tests.server.conftest import Running


@pytest.fixture(params=[True, False], ids=["fast path", "framework"])
def fast_path(request: pytest.FixtureRequest) -> bool:
    """Run all tests with and without the fast path."""
    return bool(request.param)


async def _shop(api: Running, node: str, name: str, service_id: str, **fields: Any) -> None:
    service = {"ID": service_id, "Service": name, "Port": 80, **fields}
    check = {"Name": "alive", "CheckID": "alive", "ServiceID": service_id, "Status": "passing"}
    body = {"Node": node, "Address": "10.0.0.1", "Service": service, "Check": check}
    assert await api.json("PUT", "/v1/catalog/register", json=body) is True


def _nodes(rows: list[dict[str, Any]]) -> list[str]:
    return [row["Node"]["Node"] if isinstance(row["Node"], dict) else row["Node"] for row in rows]


@pytest.mark.parametrize("name", ["shop", "Shop", "SHOP"])
async def test_all_instances_of_a_service_are_found_together(api: Running, name: str) -> None:
    """Lookups treat two spellings as one service. The list of services has both."""
    await _shop(api, "n1", "Shop", "a", Tags=["blue"])
    await _shop(api, "n2", "shop", "b", Tags=["green"])
    proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "Shop"}}
    await _shop(api, "n3", "shop-proxy", "c", **proxy)
    for path in ("health/service", "catalog/service", "health/checks"):
        assert _nodes(await api.json("GET", f"/v1/{path}/{name}")) == ["n1", "n2"], path
    for path in ("health/connect", "catalog/connect"):
        assert _nodes(await api.json("GET", f"/v1/{path}/{name}")) == ["n3"], path
    assert _nodes(await api.json("GET", f"/v1/health/service/{name}?tag=blue")) == ["n1"]
    listed = {"Shop": ["blue"], "shop": ["green"], "shop-proxy": []}
    assert await api.json("GET", "/v1/catalog/services") == listed
    assert await api.json("GET", "/v1/catalog/services?filter=ServicePort==80") == listed
    page = await api.json("GET", "/v1/health/services")
    assert [(row["Name"], row["Nodes"]) for row in page["Services"]] == [
        ("Shop", 1),
        ("shop", 1),
        ("shop-proxy", 1),
    ]


async def test_a_prepared_query_finds_both_spellings(api: Running) -> None:
    """The service of a query matches in any letter case."""
    await _shop(api, "n1", "Shop", "a")
    await _shop(api, "n2", "shop", "b")
    await api.json("POST", "/v1/query", json={"Name": "q", "Service": {"Service": "SHOP"}})
    found = await api.json("GET", "/v1/query/q/execute")
    assert sorted(_nodes(found["Nodes"])) == ["n1", "n2"]


async def test_a_node_is_found_by_any_spelling(api: Running) -> None:
    """Its row, its checks and its sessions; a node with this very name comes first."""
    await _shop(api, "Host", "web", "web")
    session = await api.json("PUT", "/v1/session/create", json={"Node": "HOST", "Checks": []})
    for name in ("host", "Host", "HOST"):
        assert (await api.json("GET", f"/v1/catalog/node/{name}"))["Node"]["Node"] == "Host"
        assert _nodes(await api.json("GET", f"/v1/health/node/{name}")) == ["Host"]
        sessions = await api.json("GET", f"/v1/session/node/{name}")
        assert [(row["ID"], row["Node"]) for row in sessions] == [(session["ID"], "Host")]


async def test_a_watch_wakes_for_another_spelling(api: Running) -> None:
    """This also holds if the service had only one spelling before. Its index never falls."""
    await _shop(api, "n1", "Shop", "a")
    path = "/v1/health/service/shop"
    changes = (
        ("register", {"Node": "n2", "Address": "x", "Service": {"Service": "SHOP"}}, ["n1", "n2"]),
        ("deregister", {"Node": "n2"}, ["n1"]),
    )
    for verb, body, nodes in changes:
        index = await api.index(path)
        async with asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(api.json("GET", f"{path}?index={index}&wait=60s"))
            await api.waiting(1)
            await api.json("PUT", f"/v1/catalog/{verb}", json=body)
        assert _nodes(waiting.result()) == nodes
        assert await api.index(path) > index


async def test_an_instance_under_another_spelling_is_the_same_one(api: Running) -> None:
    """Its old row would stay for ever as a second instance."""
    await _shop(api, "n1", "Shop", "Shop")
    await _shop(api, "N1", "shop", "shop")
    (found,) = await api.json("GET", "/v1/health/service/shop")
    assert found["Service"]["Service"] == "shop"
    assert [check["Name"] for check in found["Checks"]] == ["alive"]


async def test_writes_use_the_stored_spelling(api: Running) -> None:
    """Another spelling of a node creates no second node, and deletes rows of the first."""
    await _shop(api, "Host", "web", "Web")
    await _shop(api, "host", "api", "api")
    assert _nodes(await api.json("GET", "/v1/catalog/nodes")) == ["Host"]
    body = {"Node": "HOST", "ServiceID": "web"}
    assert await api.json("PUT", "/v1/catalog/deregister", json=body) is True
    assert list(await api.json("GET", "/v1/catalog/services")) == ["api"]
    operation = {"Node": {"Verb": "get", "Node": {"Node": "HOST"}}}
    got = await api.json("PUT", "/v1/txn", json=[operation])
    assert got["Results"][0]["Node"]["Node"] == "Host"
    assert await api.json("PUT", "/v1/catalog/deregister", json={"Node": "host"}) is True
    assert await api.json("GET", "/v1/catalog/nodes") == []


async def test_a_stale_transaction_asks_no_leader(api: Running) -> None:
    """This holds for known and for unknown names."""

    async def nobody(*_: Any) -> Any:
        raise NoLeader("No cluster leader")

    api.replica.read_index = nobody  # type: ignore[method-assign]
    operation = {"Node": {"Verb": "get", "Node": {"Node": "none"}}}
    status, answer, _ = await api.ask("PUT", "/v1/txn?stale", json=[operation])
    assert (status, answer["Errors"][0]["OpIndex"]) == (409, 0)
