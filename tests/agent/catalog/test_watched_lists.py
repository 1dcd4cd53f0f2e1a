"""Gateways such as APISIX and Fabio watch a list, and read the instances when its index moves."""

import asyncio
from typing import Any

import aiohttp
import pytest

from raftreg.http.reads import discovery
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.support.waiting import eventually

STATES = tuple(f"health/state/{name}" for name in ("any", "passing", "warning", "critical"))
ALL = ("catalog/services", "health/node/x", *STATES)
CHECK = {"CheckID": "c", "Name": "c", "ServiceID": "w1", "Status": "passing"}


def host(address: str = "10.0.0.1", **more: Any) -> dict[str, Any]:
    return {"Node": "x", "Address": address, **more}


def web(id_: str, **fields: Any) -> dict[str, Any]:
    return host(Service={"Service": "web", "ID": id_, "Port": 80, **fields})


#: Verb, body, and the lists whose index moves although their content stays the same.
CHANGES = (
    ("register", web("w2"), ALL),
    ("register", web("w2", Weights={"Passing": 2, "Warning": 1}), ALL),
    ("register", web("w1", Port=81), ALL),
    ("register", web("w1", Address="10.0.0.9"), ALL),
    ("register", web("w1", Meta={"v": "2"}), ALL),
    ("deregister", {"Node": "x", "ServiceID": "w2"}, ALL),
    ("register", host("10.0.0.2"), STATES),
)


@pytest.mark.parametrize("at", ["server", "agent"])
async def test_each_change_of_an_instance_ends_the_watches_of_the_lists(
    at: str, session: aiohttp.ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their bodies are not rendered again."""
    async with (
        registry() as found,
        running(agent_of(found)) as app,
    ):
        address, query, hub = found.address, {}, found.server.context.reads.hub
        if at == "agent":
            address, query, hub = app.http_address, {"stale": ""}, app.view.hub

        async def write(verb: str, body: object) -> None:
            async with session.put(f"http://{found.address}/v1/catalog/{verb}", json=body) as put:
                assert put.status == 200

        async def read(path: str, index: int = 0) -> tuple[int, bytes]:
            url, params = f"http://{address}/v1/{path}", query | {"index": str(index)}
            async with session.get(url, params=params) as got:
                return int(got.headers["X-Consul-Index"]), await got.read()

        await write("register", web("w1") | {"Check": CHECK})
        await eventually(lambda: all(app.view.catalog.checks_of(n) for n in ("s1", "n1", "x")))
        for verb, body, paths in CHANGES:
            before = [await read(path) for path in ALL]
            waiting = hub.count + len(paths)
            with monkeypatch.context() as patched:
                patched.delattr(discovery, "pieces")
                watched = [(p, *old) for p, old in zip(ALL, before, strict=True) if p in paths]
                watches = asyncio.gather(*(read(path, index) for path, index, _ in watched))
                await eventually(lambda count=waiting: hub.count >= count)
                await write(verb, body)
                after = await asyncio.wait_for(watches, 30)
            for (path, index, content), new in zip(watched, after, strict=True):
                assert (new[0] > index, new[1]) == (True, content), (path, body)
                assert await read(path) == new
