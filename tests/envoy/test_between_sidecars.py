"""Calls from sidecar to sidecar, of either kind: mutual TLS, and who is let in."""

import asyncio
from typing import Any

import pytest
from yarl import URL

from tests.envoy.environment import Environment, Sidecar, connected
from tests.support.ports import free_port
from tests.support.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def intend(env: Environment, callee: Sidecar, *sources: dict[str, Any]) -> None:
    """Write an intention."""
    await env.configure("service-intentions", callee.service, Sources=list(sources))


async def answered(caller: Sidecar, callee: Sidecar, path: str, status: int, **asked: Any) -> None:
    """Wait until a call has this response."""

    async def found() -> bool:
        return (await caller.call(callee.service, path, **asked)).status == status

    await eventually(found)


@pytest.mark.short
async def test_who_may_call_what(caller: Sidecar, callee: Sidecar, env: Environment) -> None:
    """Intentions decide by the caller's certificate, and by what it asks for."""
    await env.configure("service-defaults", callee.service, Protocol="http")
    await intend(env, callee, {"Name": "*", "Action": "allow"})
    await answered(caller, callee, "/", 200)
    found = await caller.call(callee.service, "/x")
    assert (found.by, found.body) == (callee.service, "/x")
    await intend(
        env,
        callee,
        {
            "Name": caller.service,
            "Permissions": [
                {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
                {"Action": "allow", "HTTP": {"PathPrefix": "/", "Methods": ["GET"]}},
            ],
        },
        {"Name": "*", "Action": "deny"},
    )
    await answered(caller, callee, "/x", 403, method="POST")
    assert (await caller.call(callee.service, "/x?a=/admin")).status == 200
    refused = await caller.call(callee.service, "/admin/x")
    assert (refused.status, refused.reason) == (403, "denied-by-intention")
    for path in ("//admin", "/x/../admin", "/%61dmin", "/x/..%2Fadmin"):
        assert (await caller.call(callee.service, path)).status == 403, path
    await intend(env, callee, {"Name": caller.service, "Action": "deny"})
    await answered(caller, callee, "/x", 403)
    await intend(env, callee, {"Name": "somebody", "Action": "deny"})
    await answered(caller, callee, "/x", 200)


async def test_a_caller_cannot_forge_its_address(
    caller: Sidecar, callee: Sidecar, env: Environment
) -> None:
    await env.configure("service-defaults", callee.service, Protocol="http")
    await intend(env, callee, {"Name": "*", "Action": "allow"})
    await answered(caller, callee, "/", 200)
    for sent, seen in (({}, []), ({"x_forwarded_for": "192.0.2.1"}, ["192.0.2.1"])):
        await caller.call(callee.service, "/forged", **sent)
        headers = callee.behind.asked[-1].headers
        assert headers["x-forwarded-for"].replace(" ", "").split(",") == [*seen, "127.0.0.1"]
        assert headers.get("x-forwarded-proto", "http") == "http"


async def test_so_many_calls_from_each_source(
    caller: Sidecar, callee: Sidecar, env: Environment
) -> None:
    """Callers are told apart by their certificates, whatever they say themselves."""
    await intend(env, callee, {"Name": "*", "Action": "allow"})
    limit = {"Rate": {"PerSecond": 1000, "Burst": 1000}, "Rates": {caller.service.upper(): _SELDOM}}
    block = {"RateLimit": limit}
    await env.configure("service-defaults", callee.service, Protocol="http", Raftreg=block)
    await answered(caller, callee, "/", 429)
    found = await caller.call(callee.service, x_raftreg_peer="spiffe://x/ns/default/dc/dc1/svc/a")
    assert (found.status, found.reason) == (429, "rate-limit")
    await env.configure("service-defaults", callee.service, Protocol="http")
    await answered(caller, callee, "/", 200)


async def test_the_route_s_time_limit_counts_on_both_sides(
    caller: Sidecar, callee: Sidecar, env: Environment
) -> None:
    """A route allows more than the called service's own limit; a registration may take it back."""
    await intend(env, callee, {"Name": "*", "Action": "allow"})
    block = {"Timeouts": {"Request": "300ms"}}
    await env.configure("service-defaults", callee.service, Protocol="http", Raftreg=block)
    await answered(caller, callee, "/", 200)

    async def held_status() -> int:
        callee.behind.open.clear()
        releasing = asyncio.get_running_loop().call_later(0.8, callee.behind.open.set)
        try:
            return (await caller.call(callee.service, method="POST")).status
        finally:
            releasing.cancel()
            callee.behind.open.set()

    async def is_cut_off() -> bool:
        return await held_status() == 504

    async def is_answered() -> bool:
        return await held_status() == 200

    await eventually(is_cut_off)
    destination = {"RequestTimeout": "10s"}
    routes = [{"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": destination}]
    await env.configure("service-router", callee.service, Routes=routes)
    await eventually(is_answered)
    await env.configure(
        "service-defaults",
        callee.service,
        Protocol="http",
        Raftreg=block,
        LocalRequestTimeoutMs=200,
    )
    await eventually(is_cut_off)
    await env.ask("DELETE", f"/v1/config/service-router/{callee.service}")
    await env.configure("service-defaults", callee.service, Protocol="http")
    await answered(caller, callee, "/", 200)


async def test_exposed_paths_are_open_to_anybody(callee: Sidecar, env: Environment) -> None:
    """A health check needs no certificate; all other paths stay closed."""
    port = free_port()
    paths = [{"Path": "/health", "ListenerPort": port}]
    await env.configure(
        "service-defaults", callee.service, Protocol="http", Expose={"Paths": paths}
    )
    await intend(env, callee, {"Name": "*", "Action": "deny"})
    await connected(port)
    for path, status in {
        "/health?x=1": 200,
        "/healthy": 404,
        "/": 404,
        "/x/../health": 404,
    }.items():
        url = URL(f"http://127.0.0.1:{port}{path}", encoded=True)
        async with env.http.get(url) as answer:
            assert (path, answer.status) == (path, status)
    await env.configure("service-defaults", callee.service, Protocol="http")


_SELDOM = {"PerSecond": 0.001, "Burst": 1}


async def test_new_certificates_cost_no_call(
    caller: Sidecar, callee: Sidecar, env: Environment
) -> None:
    """While another root takes over, every call is answered."""
    await env.configure("service-defaults", callee.service, Protocol="http")
    await intend(env, callee, {"Name": "*", "Action": "allow"})
    await answered(caller, callee, "/", 200)
    before = await env.ask("GET", "/v1/agent/connect/ca/roots")
    statuses: list[int] = []
    async with asyncio.TaskGroup() as tasks:
        rotation = {"Rotate": True}
        rotating = tasks.create_task(env.ask("PUT", "/v1/connect/ca/configuration", rotation))
        while not rotating.done() or len(statuses) < 100:
            statuses.append((await caller.call(callee.service, Connection="close")).status)
    assert set(statuses) == {200}
    after = await env.ask("GET", "/v1/agent/connect/ca/roots")
    assert after["ActiveRootID"] != before["ActiveRootID"]
