"""Asks running servers for their hellos, from a process that is no member and opens no port."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from raftreg.errors import RaftregError
from raftreg.raft.network.connection import Connection, Disconnected
from raftreg.raft.network.handshake import Side
from raftreg.raft.network.hello import members_of, voters_of
from raftreg.raft.network.peers import Address, TransportLimits
from raftreg.raft.network.security import Security
from raftreg.raft.network.wire import Kind, decode_map
from raftreg.runtime import resolver

_LIMITS: Final = TransportLimits()


class Found(NamedTuple):
    """Result of `find_servers`.

    Attributes:
        majority: Names of the running voters of a cluster of which a majority runs; else none.
        refusing: Addresses whose server closes the connection without a hello, as with another key.
    """

    majority: list[str]
    refusing: list[Address]


async def find_servers(
    security: Security, addresses: Iterable[Address], *, counting: str = ""
) -> Found:
    """Look for a working cluster.

    Args:
        security: Authentication of the servers.
        addresses: Where to ask. The members that these servers name are asked, too.
        counting: Id of a server that counts as running.
    """
    asked = set(addresses)
    hellos = await _hellos(security, asked)
    named = {address for hello in hellos.values() for address in members_of(hello).values()}
    hellos |= await _hellos(security, named - asked)
    refusing = sorted(address for address, hello in hellos.items() if not hello)
    names = {str(hello.get("id")): str(hello.get("name")) for hello in hellos.values() if hello}
    for voters in map(voters_of, hellos.values()):
        if 2 * len(voters & {*names, counting}) > len(voters):
            return Found(sorted(names[voter] for voter in voters if voter in names), refusing)
    return Found([], refusing)


async def _hellos(security: Security, addresses: set[Address]) -> dict[Address, dict[str, Any]]:
    found = await asyncio.gather(*(_Question().ask(security, address) for address in addresses))
    return {at: hello for at, hello in zip(addresses, found, strict=True) if hello is not None}


class _Question:
    """Owns one connection until the listener has sent its hello; implements `ConnectionOwner`."""

    async def ask(self, security: Security, address: Address) -> dict[str, Any] | None:
        """Return the hello of the server at an address; {} if it refuses, None if it is silent."""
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
                    await resolver.connect_protocol(
                        connection, address.host, address.port, ssl=context
                    )
                    await asyncio.wait((connection.closed,))
                    return connection.hello or {}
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

    def receiving(self, connection: Connection) -> None:
        """Do nothing: only the whole hello counts."""

    def lost(self, connection: Connection) -> None:
        """Do nothing: `ask` waits for the end."""
