"""Bugs of hosts: how they find each other, keep their leases, and tell a copy from its original."""

from collections.abc import Mapping

from jepsen_like.checkers.liveness import LEASE_S
from jepsen_like.planted.bug import replace
from raftreg.client.requester import Requester
from raftreg.client.retry import AddressPool
from raftreg.core.expiry.clones import CloneWatch
from raftreg.core.expiry.lease import LeaseTable
from raftreg.raft.cluster.clones import ServerClones
from raftreg.raft.network import names
from raftreg.remote.servers import ServerFinder
from raftreg_agent.expiry.lease import LeaseKeeper


def forgotten_servers() -> None:
    """Let an agent begin with the servers of `join` alone at each start."""
    replace(ServerFinder, "load", lambda _: None)


def resolved_once() -> None:
    """Let a server keep the first addresses that it gets for a name."""
    real, known = names.look_up, dict[str, list[str]]()

    async def look_up(host: str) -> list[str]:
        if host not in known:
            known[host] = await real(host)
        return known[host]

    replace(names, "look_up", look_up)


def unnoticed_server_clone() -> None:
    """Let servers accept every process that has the id of a member."""
    replace(ServerClones, "refusal", lambda *_: None)


def unnoticed_agent_clone() -> None:
    """Let every agent that has the name and the id of a node renew its lease."""
    replace(CloneWatch, "observe", lambda *_: None)


def unrestarted_terms() -> None:
    """Let a new leader count the terms of leases from a time before its election."""
    real = LeaseTable.promote

    def promote(self: LeaseTable, ttls_s: Mapping[str, float], now: float) -> None:
        real(self, ttls_s, now - LEASE_S)

    replace(LeaseTable, "promote", promote)


def unextended_lease() -> None:
    """Let a process end for a planned restart without extending the lease of its host."""

    async def extend(*_: object) -> None:
        """Do nothing."""

    replace(LeaseKeeper, "extend", extend)


def kept_server() -> None:
    """Let an agent stay with the server that answered last, even if that server is silent."""
    replace(AddressPool, "failed", lambda *_, **__: None)
    replace(Requester, "_attempt_s", lambda *_, **__: 60.0)
