"""Real servers that start with `enforce`, while clients keep trying."""

import asyncio
from contextlib import suppress

import aiohttp
import pytest

from tests.e2e.conftest import NewCluster
from tests.support.waiting import LIMIT_S

pytestmark = pytest.mark.real_starts

MANAGEMENT = "11111111-1111-4111-8111-111111111111"
SETTINGS = f'[acl]\nenabled = true\nenforce = true\ntokens.initial_management = "{MANAGEMENT}"\n'


async def _statuses_before(last: int, method: str, url: str, secret: str = "") -> set[int]:
    """Repeat a request without a pause until it has a status; return the other statuses."""
    seen: set[int] = set()
    async with aiohttp.ClientSession(headers={"X-Consul-Token": secret}) as http:
        while last not in seen:
            with suppress(aiohttp.ClientConnectionError):
                async with http.request(method, url) as response:
                    seen.add(response.status)
    return seen - {last}


async def test_clients_that_keep_trying_are_told_to_try_again(new_cluster: NewCluster) -> None:
    """No write without a token succeeds, and the management token is never refused."""
    cluster = new_cluster(servers=2)
    for server in cluster.servers:
        server.directory.mkdir(parents=True, exist_ok=True)
        (server.directory / "acl.toml").write_text(SETTINGS)
        server.flags = ["--config", str(server.directory / "acl.toml")]
    cluster.start()
    urls = [f"{server.url}/v1" for server in cluster.servers]
    async with asyncio.timeout(LIMIT_S):
        seen = await asyncio.gather(
            *(_statuses_before(403, "PUT", f"{url}/kv/early") for url in urls),
            *(_statuses_before(200, "GET", f"{url}/acl/tokens", MANAGEMENT) for url in urls),
        )
    assert set().union(*seen) <= {500}
