"""Lists of hosts that the bridge must not believe."""

import asyncio
import json
from typing import Any

from raftreg.client.api import RegistryClient
from raftreg.client.http import Response
from raftreg_cli.migration.plan import Side
from raftreg_cli.migration.registry import Registry


class TwoServers(RegistryClient):
    """A client of Consul. The first server knows no leader, and has an old list."""

    distrusted = False

    async def request(self, method: str, path: str, **options: Any) -> Response:
        """Return the list of one of both."""
        name, known = ("new", "true") if self.distrusted else ("old", "false")
        service = {"ID": "consul", "Service": "consul", "Meta": None}
        body = json.dumps([{"Node": name, "Services": [service]}]).encode()
        headers = {"X-Consul-Index": "7", "X-Consul-KnownLeader": known}
        return Response(status=200, headers=headers, body=body, address=name)

    def distrust(self, address: str) -> None:
        """Ask the other server from now on."""
        assert address == "old"
        self.distrusted = True


async def test_the_old_list_of_a_server_without_a_leader_is_not_used() -> None:
    """It may lack new services, whose copies would be deleted."""
    async with TwoServers(["127.0.0.1:1"], token="") as client:
        registry = Registry(Side.CONSUL, client, asyncio.Event(), "main")
        assert list(await registry.read()) == ["new"]
    changed = asyncio.Event()
    async with TwoServers(["127.0.0.1:1"], token="") as client, asyncio.TaskGroup() as group:
        registry = Registry(Side.CONSUL, client, changed, "main")
        following = group.create_task(registry.follow())
        await changed.wait()
        following.cancel()
        assert list(registry.hosts or ()) == ["new"]
