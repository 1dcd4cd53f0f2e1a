"""Formation of a new cluster: all of its first servers must agree on the same set. No I/O.

Each server describes its state in its hello. A new server that sees exactly the expected number of
new servers *pins* that set: it stores the set durably, announces it, and never pins another one. A
pinned set comes into force when every server in it is known to have pinned it (ADR 5). Two
different sets that share a server can't both come into force, because that server pins only one.

The first configuration has no feature level, since servers of two versions must pin the same one.
The first leader raises the level before any command is proposed.
"""

from collections.abc import Iterable, Mapping

import msgspec

from raftreg.raft.api import Server
from raftreg.raft.cluster.membership import Configuration


class Candidate(msgspec.Struct, frozen=True, kw_only=True):
    """State of a server, from its hello.

    Attributes:
        expect: Size of the new cluster that it wants to form; 0 if it only joins one.
        pinned: Ids of the set that it has pinned, sorted; empty if there is none.
        member: It belongs to a cluster.
    """

    id: str
    name: str
    address: str
    expect: int = 0
    pinned: tuple[str, ...] = ()
    member: bool = False

    def as_voter(self) -> Server:
        """Return this server as a member of the first configuration."""
        return Server(id=self.id, name=self.name, address=self.address)


class Pin(msgspec.Struct, frozen=True):
    """Store this set durably, then announce it."""

    configuration: Configuration


class Begin(msgspec.Struct, frozen=True):
    """The pinned set is in force."""


class Wait(msgspec.Struct, frozen=True):
    """Nothing to do yet; `reason` is for the log."""

    reason: str


Step = Pin | Begin | Wait


def next_step(me: Candidate, peers: Mapping[str, Candidate]) -> Step:
    """Return the next step of a server that has no configuration.

    Args:
        me: This server.
        peers: Connected servers, by id.
    """
    if me.pinned:
        return _confirm(me, peers)
    if any(peer.member for peer in peers.values()):
        return Wait("a cluster exists: waiting for its leader to add this server")
    if me.expect == 0:
        return Wait("waiting for a server of the cluster to join")
    return _choose(me, peers)


def _confirm(me: Candidate, peers: Mapping[str, Candidate]) -> Step:
    """Return the next step of a server that has pinned a set: begin once all others agree.

    A server agrees if it has pinned the same set, or already belongs to a cluster.
    """
    missing = []
    for server_id in me.pinned:
        peer = peers.get(server_id)
        if server_id == me.id or (peer and (peer.member or peer.pinned == me.pinned)):
            continue
        missing.append(peer.name if peer else server_id)
    if missing:
        return Wait(f"waiting for {', '.join(missing)} to agree on the new cluster")
    return Begin()


def _choose(me: Candidate, peers: Mapping[str, Candidate]) -> Step:
    """Return the next step of a new server: pin a set if the choice is clear, else wait."""
    fresh = {peer.id: peer for peer in peers.values() if peer.expect == me.expect} | {me.id: me}
    for peer in fresh.values():
        # Another server has already pinned a set with this server: pin the same, if all are known.
        if me.id in peer.pinned and all(server in fresh for server in peer.pinned):
            return Pin(_configuration(fresh[server] for server in peer.pinned))
    if len(fresh) < me.expect:
        return Wait(f"{len(fresh)} of {me.expect} expected servers are connected")
    if len(fresh) > me.expect:
        return Wait(
            f"{len(fresh)} servers are connected, {me.expect} expected: waiting for a choice"
        )
    if len({peer.name for peer in fresh.values()}) < len(fresh):
        return Wait("two servers have the same name: give each its own --node")
    if any(peer.pinned for peer in fresh.values()):
        return Wait("another server has chosen a different set of servers for the new cluster")
    return Pin(_configuration(fresh.values()))


def _configuration(candidates: Iterable[Candidate]) -> Configuration:
    return Configuration.of(candidate.as_voter() for candidate in candidates)
