"""`?sidecars`: the checks of a sidecar count for its instance."""

import asyncio
from typing import Any

from tests.server.access_rig import by, token, turn_on
from tests.server.conftest import Running


async def sidecar(api: Running, node: str, service: str, status: str, **proxy: Any) -> None:
    name = f"{service}-sidecar-proxy"
    row = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": service, **proxy}}
    check = {"CheckID": name, "Name": "Sidecar", "Status": status, "ServiceID": name}
    await api.register(node, name, Service=row, Check=check)


async def shop(api: Running) -> None:
    """Register "api" with a dead, a healthy and no sidecar, and "web" by its sidecar only."""
    for node in ("n1", "n2", "n3"):
        await api.register(node, "api")
    await sidecar(api, "n1", "api", "critical", DestinationServiceID="api")
    await sidecar(api, "n2", "api", "passing", LocalServicePort=80)
    await sidecar(api, "n3", "web", "passing")


async def summaries(api: Running, query: str, **given: Any) -> dict[str, tuple[int, ...]]:
    rows = (await api.json("GET", f"/v1/health/services?{query}", **given))["Services"]
    return {row["Name"]: (row["Passing"], row["Critical"], row.get("Sidecars")) for row in rows}


async def test_a_dead_sidecar_makes_its_instance_critical(api: Running) -> None:
    await shop(api)
    assert await summaries(api, "sidecars") == {"api": (2, 1, 2), "web": (1, 0, 1)}
    found = await api.json("GET", "/v1/health/service/api?sidecars")
    assert [(each["Sidecar"], [c["Status"] for c in each["Checks"]]) for each in found] == [
        ("api-sidecar-proxy", ["critical"]),
        ("api-sidecar-proxy", ["passing"]),
        ("", []),
    ]
    assert len(await api.json("GET", "/v1/health/service/api?sidecars&passing")) == 2


async def test_without_the_option_sidecars_are_services(api: Running) -> None:
    await shop(api)
    assert (await summaries(api, ""))["api"] == (3, 0, None)
    found = await api.json("GET", "/v1/health/service/api")
    assert [(each.get("Sidecar"), each["Checks"]) for each in found] == [(None, [])] * 3


async def test_a_change_of_the_sidecar_ends_a_blocking_query(api: Running) -> None:
    await shop(api)
    path = "/v1/health/service/api?sidecars&passing"
    index = (await api.ask("GET", path))[2].headers["X-Consul-Index"]
    found, _ = await asyncio.gather(
        api.json("GET", f"{path}&index={index}"),
        sidecar(api, "n2", "api", "critical", LocalServicePort=80),
    )
    assert len(found) == 1


async def test_a_token_sees_only_readable_services_and_sidecars(api: Running) -> None:
    await shop(api)
    await turn_on(api)
    rules = 'node_prefix "" { policy = "read" } service_prefix "api" { policy = "read" }'
    secret = await token(api, rules + ' service "web-sidecar-proxy" { policy = "read" }')
    assert await summaries(api, "sidecars", **by(secret)) == {"api": (2, 1, 2)}


async def test_search_finds_ids_nodes_and_addresses(api: Running) -> None:
    await shop(api)
    await api.register("Big-Host", "db", Service={"ID": "db-7", "Port": 5432})
    for text in ("DB-7", "big-h", "10.0.0.1:5432"):
        assert list(await summaries(api, f"sidecars&search={text}")) == ["db"]
