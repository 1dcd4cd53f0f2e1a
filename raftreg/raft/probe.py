"""Asks running servers for their hellos, from a process that is no member and opens no port."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from raftreg.errors import RaftregError
from raftreg.raft.network.connection import Connection, Disconnected
from raftreg.raft.network.handshake import Side
from raftreg.raft.network.hello import members_of
from raftreg.raft.network.peers import Address, TransportLimits
from raftreg.raft.network.security import Security
from raftreg.raft.network.wire import Kind, decode_map

_LIMITS: Final = TransportLimits()


async def working_cluster(
    security: Security, addresses: Iterable[Address], *, counting: str = ""
) -> list[str]:
    """Return the names of the running members of a cluster of which a majority runs; else none.

    Args:
        security: Authentication of the servers. Those with another key are not found.
        addresses: Where to ask. The members that these servers name are asked, too.
        counting: Id of a server that counts as running.
    """
    asked = set(addresses)
    hellos = await _hellos(security, asked)
    named = {address for hello in hellos for address in members_of(hello).values()}
    hellos += await _hellos(security, named - asked)
    names = {str(hello.get("id")): str(hello.get("name")) for hello in hellos}
    for members in map(members_of, hellos):
        if 2 * len(members.keys() & {*names, counting}) > len(members):
            return sorted(names[member] for member in members if member in names)
    return []


async def _hellos(security: Security, addresses: set[Address]) -> list[dict[str, Any]]:
    found = await asyncio.gather(*(_Question().ask(security, address) for address in addresses))
    return [hello for hello in found if hello is not None]


class _Question:
    """Owns one connection until the listener has sent its hello; implements `ConnectionOwner`."""

    async def ask(self, security: Security, address: Address) -> dict[str, Any] | None:
        """Return the hello of the server at an address; None if none comes in time."""
        loop = asyncio.get_running_loop()
        connection = Connection(
            side=Side.DIALLER,
            handshake=security.handshake(Side.DIALLER, "probe"),
            owner=self,
            limit_bytes=_LIMITS.hello_bytes_max,
            clock=loop.time,
        )
        context = security.tls_context(Side.DIALLER)
        try:
            with suppress(OSError, UnicodeError, RaftregError):
                async with asyncio.timeout(_LIMITS.connect_s_max + _LIMITS.handshake_s_max):
                    await loop.create_connection(
                        lambda: connection, address.host, address.port, ssl=context
                    )
                    await asyncio.wait((connection.closed,))
        finally:
            connection.abort(Disconnected("no hello in time"))
        return connection.hello

    def authenticated(self, connection: Connection) -> None:
        """Do nothing: the listener speaks first."""

    def received(self, connection: Connection, kind: int, body: memoryview) -> None:
        """Keep the hello, and close the connection."""
        if kind == Kind.HELLO:
            connection.hello = decode_map(body)
        connection.close(Disconnected("the hello has come"))

    def lost(self, connection: Connection) -> None:
        """Do nothing: `ask` waits for the end."""
