"""Finds the instances whose address leads to an Envoy's own port. Envoy would call itself forever.

Envoy can't refuse an address, so the agent of its host looks the names up. Our sidecar has the same
rule in `raftreg.dataplane.own_ports`.
"""

import asyncio
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from raftreg.config.addresses import is_address, is_wildcard, join_host_port
from raftreg.config.interfaces import leads_to
from raftreg.mesh.proxy_config import ProxyConfig
from raftreg.problems.work import note
from raftreg.runtime import resolver

#: Longest delay of a configuration by lookups. A hosts file responds at once.
LOOKUP_S: Final = 0.5

#: Addresses and ports of instances.
type Places = frozenset[tuple[str, int]]


async def looping(config: ProxyConfig, before: Places) -> Places:
    """Return the places that lead to a port for upstreams, and note each as failing work.

    A place without a timely lookup counts as it did `before`.
    """
    listeners: dict[int, list[str]] = {}
    for upstream in config.upstreams.values():
        listeners.setdefault(upstream.port, []).append(upstream.address)
    endpoints = (each for members in config.endpoints.values() for each in members)
    places = {(it.address, it.port) for it in endpoints if it.port in listeners and it.port}
    found = set(before & places)

    async def look(host: str, port: int) -> None:
        with suppress(OSError, UnicodeError):
            async with asyncio.timeout(LOOKUP_S):
                rows = await resolver.look_up(host)
            found.discard((host, port))
            if any(leads_to(row[4][0], own) for row in rows for own in listeners[port]):
                found.add((host, port))
                cause = f"{host} leads to an own port of the Envoy of {config.service}"
                note(f"Connecting to {join_host_port(host, port)}", cause)

    def may_loop(host: str, port: int) -> bool:  # spares the thousands of a large service
        own = listeners[port]
        return host in own or not is_address(host) or any(map(is_wildcard, own))

    await asyncio.gather(*(look(*place) for place in places if may_loop(*place)))
    return frozenset(found)


def without(config: ProxyConfig, places: Places) -> ProxyConfig:
    """Return a configuration without the instances at some places."""
    if not places:
        return config
    kept = {
        target: tuple(each for each in members if (each.address, each.port) not in places)
        for target, members in config.endpoints.items()
    }
    return replace(config, endpoints=kept)
