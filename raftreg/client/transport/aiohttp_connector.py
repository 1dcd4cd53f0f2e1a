"""A connector for aiohttp that looks names up by `raftreg.runtime.resolver`."""

import socket
from typing import Any

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult

from raftreg.runtime.resolver import look_up


class _Resolver(AbstractResolver):
    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
        return [
            ResolveResult(
                hostname=host,
                host=socket.getnameinfo(address, numeric)[0],  # with the zone of IPv6
                port=port,
                family=found,
                proto=protocol,
                flags=socket.AI_NUMERICHOST,
            )
            for found, _, protocol, _, address in await look_up(host, port)
            if family in (found, socket.AF_UNSPEC)
        ]

    async def close(self) -> None:
        """Do nothing: the lookups belong to the process."""


def tcp_connector(**options: Any) -> aiohttp.TCPConnector:
    """Return an `aiohttp.TCPConnector` with these options."""
    return aiohttp.TCPConnector(resolver=_Resolver(), **options)
