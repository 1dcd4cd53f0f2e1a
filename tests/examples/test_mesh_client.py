"""A Python service that calls another one through `MeshClient`."""

import sys
from functools import partial
from pathlib import Path

import aiohttp

from tests.e2e.api import Api
from tests.e2e.cluster import Member
from tests.examples.programs import Programs, install
from tests.support.waiting import until

_REQUESTS = 20


async def _has_chairs(http: aiohttp.ClientSession, address: str) -> bool:
    async with http.get(f"http://{address}:9000/chair") as response:
        return response.ok


async def test_calls_survive_instances(
    agent: Member,
    api: Api,
    net: str,
    programs: Programs,
    http: aiohttp.ClientSession,
    tmp_path: Path,
) -> None:
    """Nobody sees that an instance died; when all are dead the shop stays open."""
    (tmp_path / "chair").write_text("7\n")
    stocks = []
    for number in (10, 11):
        address = f"{net}.{number}"
        serve = [sys.executable, "-m", "http.server", "--bind", address, "9000"]
        stocks.append(programs.start(f"stock-{number}", serve, cwd=tmp_path))
        await until("it listens", partial(_has_chairs, http, address))
        await api.register(agent, "stock", ID=f"stock-{number}", Address=address, Port=9000)
    shop = install("mesh-client/shop.py", tmp_path, {"timeout_s=1.0": "timeout_s=4.0"})
    agent_address = {"RAFTREG_HTTP_ADDR": f"{agent.address}:8500"}
    programs.start("shop", [sys.executable, shop, f"{net}.1", "8080"], env=agent_address)

    async def left() -> int | None:
        async with http.get(f"http://{net}.1:8080/articles/chair") as response:
            assert response.status == 200
            found: int | None = (await response.json())["left"]
            return found

    async def seven() -> bool:
        return await left() == 7

    await until("the shop to know", seven)
    stocks[0].kill()
    assert [await left() for _ in range(_REQUESTS)] == [7] * _REQUESTS
    stocks[1].kill()
    assert await left() is None
    async with http.get(f"http://{net}.1:8080/metrics") as response:
        assert 'destination="stock"' in await response.text()
