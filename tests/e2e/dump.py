"""Comparison of the data of all servers, with the indexes of each row."""

import asyncio
from typing import Any

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.support.waiting import until

_TABLES = {
    "kv": "/v1/kv/?recurse&stale",
    "nodes": "/v1/catalog/nodes?stale",
    "checks": "/v1/health/state/any?stale",
    "sessions": "/v1/session/list?stale",
}


async def dump(api: Api, server: Member) -> dict[str, Any]:
    """Return the tables of a server, by stale reads of its own state."""
    found: dict[str, Any] = {}
    for table, path in _TABLES.items():
        answer = await api.get(server, path)
        rows = [] if answer.status == 404 else answer.json()
        found[table] = sorted(rows, key=repr)
    names = (await api.get(server, "/v1/catalog/services?stale")).json()
    for name in sorted(names):
        rows = (await api.get(server, f"/v1/catalog/service/{name}?stale")).json()
        found[f"service {name}"] = sorted(rows, key=repr)
    return found


async def same_everywhere(api: Api, cluster: Cluster) -> dict[str, Any]:
    """Wait until all servers have equal data; return it.

    Servers apply the log at different times, so only lasting differences are a failure.
    """

    async def equal() -> dict[str, Any] | None:
        first, *others = await asyncio.gather(*(dump(api, server) for server in cluster.servers))
        return first if all(other == first for other in others) else None

    return await until("equal data on all servers", equal)
