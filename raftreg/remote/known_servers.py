"""Decides which servers an agent calls, from `join` and the list of members. Pure.

`servers.py` explains the rules, and asks the servers.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from raftreg.client.retry import ADDRESSES_MAX, first_url
from raftreg.schema.servers import Identity

#: Links that stay open when they are idle: the one in use, and one in reserve.
LINKS_KEPT: Final = 2


class Member(msgspec.Struct, frozen=True):
    """A listed server, with the URL at which this agent would call it; "" if there is none."""

    id: str
    url: str


class KnownServers:
    """Decides which servers an agent calls. Pure.

    Args:
        seeds: URLs of `join`.

    Attributes:
        seeds: See the argument.
        members: The registry's list.
        confirmed: Members that have answered at their URL.
        reached: Addresses behind the seeds at which the last search found a leader's cluster.
        replaced: Ids of the clusters and servers that a recovery has replaced.
        pair: Behind a load balancer, the URLs whose links have led to two members.
    """

    def __init__(self, seeds: Sequence[str]) -> None:
        self.seeds = list(seeds)
        self.members: tuple[Member, ...] = ()
        self.confirmed: set[Member] = set()
        self.reached: list[str] = []
        self.replaced: frozenset[str] = frozenset()
        self.pair: list[str] = []

    def is_recovery(self, identity: Identity, epoch: str) -> bool:
        """Return whether a server is of a recovery of the cluster whose view has this epoch."""
        own = {epoch, *self.replaced, *(member.id for member in self.members)}
        return not identity.replaces.isdisjoint(own)

    def follow(self, identity: Identity) -> None:
        """Note which servers the cluster in use has replaced, and stop using them."""
        has_state = identity.knows_leader and identity.cluster  # a new server gets it later
        if has_state and identity.replaces != self.replaced:
            self.replaced, self.reached, self.pair = identity.replaces, [], []
            self.confirmed = {each for each in self.confirmed if each.id not in self.replaced}

    def learn(self, members: Iterable[Member]) -> None:
        """Replace the list of members."""
        self.members = tuple(members)
        self.confirmed &= set(self.members)

    def forget(self) -> None:
        """Drop everything that was learned of the cluster."""
        self.learn(())
        self.replaced, self.reached, self.pair = frozenset(), [], []

    @property
    def unconfirmed(self) -> list[Member]:
        """Members that have not answered yet."""
        return [member for member in self.members if member not in self.confirmed]

    @property
    def is_complete(self) -> bool:
        """True if there are members, and all of them have answered."""
        return bool(self.members) and not self.unconfirmed

    def urls(self) -> list[str]:
        """Return the URLs to call, the most promising ones first."""
        confirmed = [member.url for member in self.members if member in self.confirmed]
        seeds = () if self.is_complete or self.replaced else self.seeds
        urls = (*self.reached, *confirmed, *seeds)
        if pair := [url for url in self.pair if first_url(url) in urls]:
            # `join` may also have addresses of members to which this host has no route.
            unreached = {member.url for member in self.unconfirmed}
            urls = (*confirmed, *pair, *(url for url in urls if url not in unreached))
        return list(dict.fromkeys(urls))[:ADDRESSES_MAX]

    def shared_urls(self) -> list[str]:
        """Return the URLs that may lead to several servers; none if no reserve depends on them."""
        if (
            len(self.members) < LINKS_KEPT
            or len({each.url for each in self.confirmed}) >= LINKS_KEPT
        ):
            return []
        listed = [member.url for member in self.members]
        return [url for url in self.urls() if listed.count(url) != 1]
