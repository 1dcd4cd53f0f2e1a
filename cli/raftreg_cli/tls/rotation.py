"""Leads all servers through the steps of `raftreg.tls.rotation`.

Only the servers hold state. Each step goes to them in the order of their names, and a server takes
only a later step than its own. So the first server decides between two commands that run at once.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from raftreg.client.api import RegistryClient
from raftreg.errors import (
    Conflict,
    ConnectionLost,
    DeadlineExceeded,
    NoLeader,
    UnknownOutcome,
    Unreachable,
)
from raftreg.schema.access.authority import AUTHORITY_PATH, Authority
from raftreg.tls.authority import new_authority
from raftreg.tls.rotation import STEPS, advanced, rotation_of
from raftreg_cli.call import Call

_POLL_S: Final = 1.0
#: A step takes two rounds at most, unless the servers have different CAs at the same step.
_ROUNDS_MAX: Final = 4 * STEPS


async def rotate(call: Call) -> bool:
    """Replace the CAs of all servers. Return False if this has only finished an earlier rotation.

    Raises:
        RaftregError: A server can't take part. The cluster works, and a later call resumes.
    """
    begun = None
    for _ in range(_ROUNDS_MAX):
        servers = await read_servers(call)
        if obstacle := next((each.obstacle for each in servers if each.obstacle), ""):
            raise Conflict(obstacle)
        steps = [rotation_of(each.files).step for each in servers]
        begun = begun or steps
        newest = servers[steps.index(max(steps))].files
        if await _give(call, servers, newest) and min(steps) == max(steps):
            if min(steps) // STEPS > min(begun) // STEPS:
                return all(step % STEPS == 0 for step in begun)
            await _give(call, servers, advanced(newest, new_authority()))
    raise Conflict(
        "the servers have different CAs, as during a change by hand: give all of them the same "
        "files in authority_dir"
    )


async def read_servers(call: Call) -> list[Authority]:
    """Ask each server for its CAs, in the order of their names."""
    found = []
    for name, url in sorted((await _read(call.client)).servers.items()):
        async with _connected(call, name, url) as client:
            found.append(await _read(client))
            if found[-1].node != name:
                raise Unreachable(f"{found[-1].node} has its address")
    return found


def lagging(servers: list[Authority]) -> dict[str, bool]:
    """Return the agents that are not known to trust the present CA, and whether each is alive."""
    following = frozenset[str]().union(*(each.following for each in servers))
    return {name: alive for name, alive in servers[0].hosts.items() if name not in following}


async def wait_for_agents(call: Call, wait_s: float) -> list[Authority]:
    """Repeat `read_servers` until all live agents trust the present CA, or the time is over."""
    now = asyncio.get_running_loop().time
    until_s = now() + wait_s
    while True:
        servers = await read_servers(call)
        if now() >= until_s or not any(lagging(servers).values()):
            return servers
        await asyncio.sleep(_POLL_S)


async def _read(client: RegistryClient) -> Authority:
    found: Authority = (await client.request("GET", AUTHORITY_PATH)).json(Authority)
    return found


async def _give(call: Call, servers: list[Authority], files: dict[str, bytes]) -> bool:
    """Let all servers use these files; False as soon as one has others that are not older."""
    for server in servers:
        async with _connected(call, server.node, server.servers[server.node]) as client:
            response = await client.request("PUT", AUTHORITY_PATH, json=files, idempotent=True)
        if not response.json(bool):
            return False
    return True


@asynccontextmanager
async def _connected(call: Call, name: str, url: str) -> AsyncIterator[RegistryClient]:
    """Give a client for one server. Raises `Conflict` with the remedy if that is down."""
    remedy = (
        f"Start it. If it is lost, run `sudo raftreg operator raft remove {name}` and "
        f"`sudo raftreg forget {name}`. Then run this command again"
    )
    if not url.startswith("https://"):
        raise Conflict(f"{name} has registered no HTTPS port. {remedy}")
    try:
        async with call.connect([url]) as client:
            yield client
    except (Unreachable, ConnectionLost, DeadlineExceeded, NoLeader, UnknownOutcome) as error:
        raise Conflict(f"{name} does not answer ({error.message}). {remedy}") from error
