"""Two Vault servers with the registry as their storage, their lock and their discovery."""

import json
from pathlib import Path
from typing import Any

import aiohttp

from tests.e2e.api import Api
from tests.e2e.cluster import HTTP_PORT, Cluster, Member
from tests.examples.programs import Program, Programs
from tests.support.tools import CLIENTS, find
from tests.support.waiting import until


def _start(programs: Programs, agent: Member, address: str, directory: Path) -> Program:
    config = directory / f"{address}.json"
    storage = {"address": f"{agent.address}:{HTTP_PORT}", "lock_wait_time": "1s"}
    settings = {
        "storage": {"consul": storage},
        "listener": {"tcp": {"address": f"{address}:8200", "tls_disable": True}},
        "api_addr": f"http://{address}:8200",
        "disable_mlock": True,
    }
    config.write_text(json.dumps(settings))
    return programs.start("vault", [find("vault", CLIENTS), "server", f"-config={config}"])


async def test_secrets_outlive_the_active_server(
    registry: Cluster,
    api: Api,
    net: str,
    programs: Programs,
    http: aiohttp.ClientSession,
    tmp_path: Path,
) -> None:
    """The standby takes over with all secrets, DNS follows, and a removed engine leaves no keys."""
    first, second = f"{net}.1", f"{net}.2"
    agent, other = registry.agents
    active = _start(programs, agent, first, tmp_path)
    _start(programs, other, second, tmp_path)
    headers = {}

    async def ask(method: str, address: str, path: str, body: object = None) -> Any:
        url = f"http://{address}:8200/v1/{path}"
        limit = aiohttp.ClientTimeout(total=60)
        async with http.request(method, url, json=body, headers=headers, timeout=limit) as response:
            assert response.ok, await response.text()
            return await response.json(content_type=None)

    async def is_active(address: str) -> bool:
        rows = (await api.get(agent, "/v1/health/service/vault?passing&tag=active")).json()
        found = [row["Service"]["Address"] for row in rows]
        return found == [address] and await api.addresses(agent, "active.vault") == {address}

    for address in (first, second):
        await until("Vault listens", lambda address=address: ask("GET", address, "sys/init"))
    made = await ask("PUT", first, "sys/init", {"secret_shares": 1, "secret_threshold": 1})
    headers["X-Vault-Token"] = made["root_token"]
    await ask("PUT", first, "sys/unseal", {"key": made["keys"][0]})
    await until("the first server is active", lambda: is_active(first))
    await ask("PUT", second, "sys/unseal", {"key": made["keys"][0]})

    await ask("POST", first, "sys/mounts/shop", {"type": "kv"})
    await ask("PUT", first, "shop/db/password", {"value": "first"})
    assert await api.kv_tree(agent, "vault/logical/")

    active.stop()
    await until("the second server is active", lambda: is_active(second))
    assert (await ask("GET", second, "shop/db/password"))["data"] == {"value": "first"}

    await ask("DELETE", second, "sys/mounts/shop")
    assert not [key for key in await api.kv_tree(agent, "vault/") if key.endswith("db/password")]
