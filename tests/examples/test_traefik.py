"""Traefik with routes from the catalog, and from keys."""

from functools import partial
from pathlib import Path

import aiohttp

from tests.e2e.api import Api
from tests.e2e.cluster import HTTP_PORT, Member
from tests.e2e.sidecars import SERVICE_PORT, sidecars
from tests.examples.backends import backend
from tests.examples.programs import Programs
from tests.support.tools import CLIENTS, find
from tests.support.waiting import until


async def test_routes_follow_the_catalog_and_the_keys(
    agent: Member, api: Api, net: str, programs: Programs, http: aiohttp.ClientSession
) -> None:
    """Traefik takes up new instances and changed keys, and leaves critical instances."""
    registry = f"{agent.address}:{HTTP_PORT}"

    async def register(name: str, number: int) -> None:
        await api.register(
            agent,
            "routed",
            ID=name,
            Address=f"{net}.{number}",
            Port=8081,
            Tags=["traefik.enable=true", "traefik.http.routers.routed.rule=Path(`/tagged`)"],
            Check={"CheckID": f"{name}-ttl", "TTL": "10m", "Status": "passing"},
        )

    async def route_by_keys(number: int) -> None:
        for key, value in {
            "services/keyed/loadbalancer/servers/0/url": f"http://{net}.{number}:8081",
            "routers/keyed/service": "keyed",
            "routers/keyed/rule": "Path(`/keyed`)",
        }.items():
            assert await api.kv_put(agent, f"traefik/http/{key}", value.encode())

    async def answered(path: str, *names: str) -> None:
        async def answer() -> str:
            async with http.get(f"http://{net}.1:8080{path}") as response:
                return await response.text()

        async def exactly() -> bool:
            return {await answer() for _ in range(6)} == set(names)

        await until(f"{path} answered by {names}", exactly)

    async with backend("routed-a", f"{net}.2", 8081), backend("routed-b", f"{net}.3", 8081):
        await register("routed-a", 2)
        await route_by_keys(2)
        programs.start(
            "traefik",
            [
                find("traefik", CLIENTS),
                "--global.checkNewVersion=false",
                f"--entryPoints.web.address={net}.1:8080",
                "--providers.providersThrottleDuration=100ms",
                f"--providers.consul.endpoints={registry}",
                f"--providers.consulCatalog.endpoint.address={registry}",
                "--providers.consulCatalog.exposedByDefault=false",
                "--providers.consulCatalog.watch=true",
            ],
        )
        await answered("/tagged", "routed-a")
        await answered("/keyed", "routed-a")

        await register("routed-b", 3)
        await route_by_keys(3)
        await answered("/tagged", "routed-a", "routed-b")
        await answered("/keyed", "routed-b")

        await api.put(agent, "/v1/agent/check/fail/routed-a-ttl")
        await answered("/tagged", "routed-b")
    for name in ("routed-a", "routed-b"):
        await api.put(agent, f"/v1/agent/service/deregister/{name}")


async def test_calls_reach_a_sidecar_that_has_registered_itself(
    agent: Member,
    api: Api,
    net: str,
    programs: Programs,
    http: aiohttp.ClientSession,
    tmp_path: Path,
) -> None:
    """Traefik reads the tags of the sidecar, unless it is to call the service directly."""
    address = f"{net}.2"

    async def answer(path: str) -> str:
        async with http.get(f"http://{net}.1:8080{path}") as response:
            return await response.text() if response.status == 200 else ""

    async with sidecars(api, tmp_path) as hosts:
        id_ = await hosts.service(agent, "meshed", address=address)
        programs.start(
            "traefik",
            [
                find("traefik", CLIENTS),
                "--global.checkNewVersion=false",
                f"--entryPoints.web.address={net}.1:8080",
                f"--providers.consulCatalog.endpoint.address={agent.address}:{HTTP_PORT}",
                "--providers.consulCatalog.exposedByDefault=false",
                "--providers.consulCatalog.connectAware=true",
                "--providers.consulCatalog.refreshInterval=200ms",
                "--providers.providersThrottleDuration=100ms",
            ],
        )
        for path, connect in (("/first", "true"), ("/second", "true"), ("/plain", "false")):
            tags = [
                "traefik.enable=true",
                f"traefik.consulcatalog.connect={connect}",
                f"traefik.http.routers.meshed.rule=Path(`{path}`)",
            ]
            await api.register(
                agent, "meshed", ID=id_, Address=address, Port=SERVICE_PORT, Tags=tags
            )
            assert await until(f"a call of {path}", partial(answer, path)) == id_
    for each in (id_, f"{id_}-sidecar-proxy"):
        await api.put(agent, f"/v1/agent/service/deregister/{each}")
