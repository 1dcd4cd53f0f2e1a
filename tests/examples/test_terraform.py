"""Terraform's provider for Consul, at a server with access control."""

import asyncio
import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import aiohttp
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.e2e.addresses import AddressBlock
from tests.e2e.cluster import Cluster, Member, clean_environment
from tests.support.tools import CLIENTS, find
from tests.support.waiting import until

_TOKEN = "7e44af04-0000-4000-8000-000000000000"
#: Lists that have every resource of the file.
_LISTS = (
    *("kv/?keys", "catalog/services", "query", "connect/intentions"),
    *(f"config/service-{kind}" for kind in ("defaults", "resolver", "splitter", "router")),
    *(f"acl/{kind}" for kind in ("policies", "roles", "tokens", "auth-methods", "binding-rules")),
)


@pytest.fixture
def server(addresses: AddressBlock, tmp_path: Path) -> Iterator[Member]:
    """A server that enforces access control."""
    cluster = Cluster(addresses, tmp_path, servers=1, agents=0)
    cluster.servers[0].variables = {
        "RAFTREG_ACL_ENABLED": "true",
        "RAFTREG_ACL_TOKENS_INITIAL_MANAGEMENT": _TOKEN,
    }
    cluster.start()
    yield cluster.servers[0]
    cluster.kill()


@pytest.mark.timeout(300)
async def test_resources_are_created_changed_and_destroyed(
    server: Member, http: aiohttp.ClientSession, tmp_path: Path
) -> None:
    """After each apply the plan is empty, and `destroy` leaves nothing."""
    folder = shutil.copytree(Path(__file__).parent / "terraform", tmp_path / "terraform")
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    public = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    (folder / "jwt.pub").write_bytes(public)
    settings = tmp_path / "terraformrc"
    settings.write_text("disable_checkpoint = true\n")
    variables = {
        "CONSUL_HTTP_ADDR": server.url,
        "CONSUL_HTTP_TOKEN": _TOKEN,
        "TF_CLI_CONFIG_FILE": str(settings),
    }

    async def terraform(*words: str) -> str:
        done = await asyncio.to_thread(
            subprocess.run,
            [find("terraform", CLIENTS), *words, "-no-color"],
            cwd=folder,
            env=clean_environment() | variables,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr or done.stdout
        return done.stdout

    async def get(path: str) -> list[object]:
        headers = {"X-Consul-Token": _TOKEN}
        async with http.get(f"{server.url}/v1/{path}", headers=headers) as response:
            assert response.status in (200, 404), await response.text()
            return await response.json() if response.ok else []

    async def sizes() -> dict[str, int]:
        return {path: len(await get(path)) for path in _LISTS}

    await until("the server has registered itself", lambda: get("catalog/nodes"))
    await until("access control is on", lambda: get("acl/tokens"))
    before = await sizes()
    await terraform("init", f"-plugin-dir={CLIENTS.parent / 'plugins'}")
    for release in (1, 2):
        await terraform("apply", "-auto-approve", f"-var=release={release}")
        outputs = json.loads(await terraform("output", "-json"))
        assert {name: each["value"] for name, each in outputs.items()} == {
            "motd": f"release {release}",
            "node": "db-host",
            "port": f"543{release}",
        }
        assert await get("kv/?keys") == ["motd", f"shop/only/in/{release}", "shop/release"]
        assert all(size > before[path] for path, size in (await sizes()).items())
        await terraform("plan", "-detailed-exitcode", f"-var=release={release}")

    await terraform("destroy", "-auto-approve", "-var=release=2")
    assert await sizes() == before
    assert len(await get("catalog/nodes")) == 1
