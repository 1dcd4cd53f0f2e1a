"""Keeps leases from expiring while their renewals wait at a follower.

A follower confirms its tables of access control before it passes a renewal on. That takes several
round trips, on a slow network most of a lease. So it sends the renewals that wait for long ahead,
and the leader checks their tokens by its own tables. This only restarts the terms of running
leases: responses and revivals still wait for the confirmation.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

import msgspec

from raftreg.core.access.principals import Principal
from raftreg.core.access.rights import Level, Resource
from raftreg.errors import RaftregError
from raftreg.http.access.authorizer import Authorizer
from raftreg.http.fastpath.gate import Spawn
from raftreg.server.cluster.leader_channel import LeaderChannel, LeaderRequest
from raftreg.server.expiry.renewals import BUSY_PER_S, NodeRenewal, Renewal

#: Pause before each request. On a local network the confirmation is faster, and nothing is sent.
SEND_AFTER_S: Final = 0.2
SEND_TIMEOUT_S: Final = 1.0


class Unconfirmed(msgspec.Struct, frozen=True):
    """Renewals of nodes, each with the accessor of its token."""

    nodes: tuple[tuple[NodeRenewal, str], ...]


EXTEND: Final = LeaderRequest(b"\xa6extend", Unconfirmed, type(None))


class EarlyRenewals:
    """The renewals that wait for a confirmation at this server.

    Args:
        leader: Sends the requests.
        spawn: Starts a task of the server.
    """

    def __init__(self, leader: LeaderChannel, spawn: Spawn) -> None:
        self._leader = leader
        self._spawn = spawn
        self._waiting: dict[str, tuple[NodeRenewal, str]] = {}
        self._is_running = False

    def add(self, nodes: Iterable[NodeRenewal], principal: Principal) -> None:
        """Send these renewals soon, if the token allows them. At most `BUSY_PER_S` wait."""
        for node in nodes:
            if len(self._waiting) < BUSY_PER_S and _may_renew(principal, node):
                self._waiting[node.name] = node, principal.accessor
        if self._waiting and not self._is_running:
            self._is_running = True
            self._spawn(self._send())

    def discard(self, nodes: Iterable[NodeRenewal]) -> None:
        """Forget renewals that were confirmed."""
        for node in nodes:
            self._waiting.pop(node.name, None)

    async def _send(self) -> None:
        try:
            while True:
                await asyncio.sleep(SEND_AFTER_S)
                if not self._waiting:
                    return
                request, self._waiting = Unconfirmed(tuple(self._waiting.values())), {}
                with suppress(RaftregError):  # no leader
                    await self._leader.send(EXTEND, request, timeout_s=SEND_TIMEOUT_S)
        finally:
            self._is_running = False


async def extend_permitted(
    authorizer: Authorizer, extend: Callable[[Renewal], None], request: Unconfirmed
) -> None:
    """Handle `EXTEND` on the leader: pass the renewals that its tables allow to `extend`."""
    find, now_ms = authorizer.principals.of_accessor, authorizer.now_ms()
    nodes = (node for node, accessor in request.nodes if _may_renew(find(accessor, now_ms), node))
    extend(Renewal(tuple(nodes)))


def _may_renew(principal: Principal | None, node: NodeRenewal) -> bool:
    return principal is not None and principal.rights.allows(Resource.NODE, node.name, Level.WRITE)
