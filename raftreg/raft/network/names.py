"""Resolves the host names of peers to all their IP addresses, and keeps these up to date."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

from raftreg.config.addresses import is_address
from raftreg.errors import RaftregError
from raftreg.raft.network.connection import Disconnected
from raftreg.raft.network.peers import Address
from raftreg.runtime import resolver

_ADDRESSES_MAX: Final = 64


class Names:
    """IP addresses of the wanted host names. Each name has a task with one lookup at a time.

    A name keeps its addresses while lookups fail, and an address while it is in use: a failure of
    DNS, or an answer with only some of the records, ends no connection.

    Args:
        pause: Waits until the next lookup of a name is due.
        in_use: Returns whether a peer is connected at an IP address.
        on_change: Called when the addresses of a name have changed.
        on_failure: Receives the name and the error of a failed lookup.
        spawn: Starts a task that the owner ends.
    """

    def __init__(
        self,
        *,
        pause: Callable[[], Coroutine[Any, Any, None]],
        in_use: Callable[[Address], bool],
        on_change: Callable[[], None],
        on_failure: Callable[[str, RaftregError], None],
        spawn: Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]],
    ) -> None:
        self._pause = pause
        self._in_use = in_use
        self._on_change = on_change
        self._on_failure = on_failure
        self._spawn = spawn
        self._tasks: dict[Address, asyncio.Task[None]] = {}
        self._found: dict[Address, set[Address]] = {}

    def follow(self, addresses: Iterable[Address]) -> None:
        """Resolve the names among these addresses from now on, and forget all others."""
        names = {address for address in addresses if not is_address(address.host)}
        for name in self._tasks.keys() - names:
            self._tasks.pop(name).cancel()
            del self._found[name]
        for name in sorted(names - self._tasks.keys()):
            self._found[name] = set()
            self._tasks[name] = self._spawn(self._resolve(name), f"peer-resolve-{name}")

    def expand(self, addresses: Iterable[Address]) -> set[Address]:
        """Return the addresses, with each followed name replaced by its IP addresses so far."""
        return {ip for address in addresses for ip in self._found.get(address, (address,))}

    async def _resolve(self, name: Address) -> None:
        """Look a name up again and again, until cancelled."""
        while True:
            try:
                hosts = await look_up(name.host)
            except (OSError, ValueError) as error:
                self._on_failure(str(name), Disconnected(f"cannot resolve the name: {error}"))
            else:
                before = self._found[name]
                found = {Address(host, name.port) for host in hosts[:_ADDRESSES_MAX]}
                self._found[name] = found | set(filter(self._in_use, before))
                if self._found[name] != before:
                    self._on_change()
            await self._pause()


async def look_up(host: str) -> list[str]:
    """Return the IPv4 and IPv6 addresses of a name.

    Raises:
        OSError: The name is unknown, or the resolver failed.
        ValueError: The name is malformed.
    """
    return [str(address[0]) for *_, address in await resolver.look_up(host)]
