"""Calls that an intention denies are counted as such, with sidecars of either kind."""

import contextlib

import aiohttp
import pytest

from tests.envoy.environment import EnvoySidecar, OwnSidecar, Sidecar, connected
from tests.envoy.test_command import running
from tests.support.ports import free_port
from tests.support.waiting import eventually

CALLEES = {
    "safe": (OwnSidecar, "http"),
    "vault": (EnvoySidecar, "http"),
    "ledger": (OwnSidecar, "tcp"),
}


@pytest.mark.asyncio(loop_scope="session")
async def test_denied_calls_are_shown_for_each_caller(shared: dict[str, Sidecar]) -> None:
    own, env = shared["own"], shared["own"].environment
    ports = {name: free_port() for name in CALLEES}
    for name, (kind, protocol) in CALLEES.items():
        await env.configure("service-defaults", name, Protocol=protocol)
        await env.configure("service-intentions", name, Sources=[{"Name": "*", "Action": "deny"}])
        await kind(env, name).start()
        await own.reach(name)
    await env.instance("thief")
    wanted = {(caller, name) for caller in (own.service, "thief") for name in CALLEES}

    async def are_shown() -> bool:
        for port in (*ports.values(), *(own.ports[name] for name in CALLEES)):
            with contextlib.suppress(aiohttp.ClientError):
                (await env.http.get(f"http://127.0.0.1:{port}/")).release()
        edges = (await env.ask("GET", "/v1/mesh/traffic?denied"))["Edges"]
        assert all(0 < edge["Denied"] <= edge["Count"] for edge in edges)
        return wanted <= {(edge["Source"], edge["Destination"]) for edge in edges}

    flags = [f"--upstream={name}:{port}" for name, port in ports.items()]
    async with running(env, "--service", "thief", *flags):
        for port in ports.values():
            await connected(port)
        await eventually(are_shown)
