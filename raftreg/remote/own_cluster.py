"""Decides whether a server belongs to the cluster of an agent (ADR 7). Pure.

An agent keeps to the first cluster that it finds with a leader. A server belongs to that cluster if
it has the cluster's id, is a known member, or replaces either since a recovery. Members count
because a restore before version 0.5 may have changed the id that the agent has saved.

The agent never returns to a cluster that a recovery has replaced. It moves to any other cluster
only if its own one does not answer, and one of these holds:

- An operator has named other servers, and these do not lead to the agent's cluster.
- The other cluster has most of the addresses of the agent's one: the servers were rebuilt.
"""

from collections.abc import Iterator
from contextlib import suppress

from raftreg.client.retry import ADDRESSES_MAX, base_url, first_url
from raftreg.errors import ConfigurationError
from raftreg.problems import Problem
from raftreg.remote.known_servers import KnownServers
from raftreg.schema.servers import Identity


class OwnCluster:
    """The cluster that an agent keeps to.

    Args:
        known: The servers of the agent.

    Attributes:
        id: Id of the cluster's lineage; "" before a server has told it.
        may_move: An operator has named servers that have not led to this cluster yet.
        others: The refused servers of other clusters, also of replaced ones, by URL.
    """

    def __init__(self, known: KnownServers) -> None:
        self.id = ""
        self.may_move = False
        self.others: dict[str, Identity] = {}
        self._known = known

    def observe(self, url: str, identity: Identity, epoch: str) -> bool:
        """Note the server at a URL, and return whether the agent may use it.

        Args:
            url: Where it has answered.
            identity: Its answer.
            epoch: Epoch of the agent's view.
        """
        known, url = self._known, first_url(url)
        self.others.pop(url, None)
        if identity.is_among(known.replaced) or not self._has(identity, epoch):
            if identity.cluster and len(self.others) < ADDRESSES_MAX:
                self.others[url] = identity
            return False
        if identity.knows_leader:
            self.id = identity.cluster or self.id
            self.may_move &= url not in known.seeds
        return True

    def _has(self, identity: Identity, epoch: str) -> bool:
        known = self._known
        return (
            identity.cluster == self.id
            or not (self.id or known.members)
            or any(member.id == identity.id for member in known.members)
            or self.id in identity.replaces
            or known.is_recovery(identity, epoch)
        )

    def may_move_to(self, url: str) -> bool:
        """Return whether an agent without its cluster may move to the refused server at a URL."""
        found = self.others.get(url)
        if found is None or not found.knows_leader or found.is_among(self._known.replaced):
            return False
        if self.may_move or not self.id:
            return True
        own = {member.url for member in self._known.members} - {""} or set(self._known.seeds)
        return 2 * len(own.intersection(self._urls_of(found.cluster))) > len(own)

    def move_to(self, url: str) -> None:
        """Keep to the cluster of a refused server from now on, and forget the former servers."""
        self.id, self.may_move = self.others[url].cluster, False
        self.others.clear()
        self._known.forget()

    def _urls_of(self, cluster: str) -> Iterator[str]:
        """Yield the URLs at which another cluster has answered, and those that it lists."""
        for url, identity in self.others.items():
            if identity.cluster == cluster:
                yield url
                for address in identity.addresses:
                    with suppress(ConfigurationError):
                        yield base_url(address)

    def problems(self, node: str, *, in_contact: bool) -> Iterator[Problem]:
        """Yield the problem of the refused servers; a warning while the own cluster serves."""
        replaced = {url for url, it in self.others.items() if it.is_among(self._known.replaced)}
        serving = sorted(url for url in replaced if self.others[url].knows_leader)
        if serving and not in_contact:
            yield Problem(
                "other_cluster",
                f"{node} refuses servers that a recovery has replaced: {', '.join(serving)}.",
                "Start the recovered cluster. If that recovery was a mistake, stop the former "
                "servers, and run `sudo raftreg operator recover --force` on one of them.",
                public=True,
            )
        if foreign := sorted(self.others.keys() - replaced):
            yield Problem(
                "other_cluster",
                f"{node} refuses servers of another cluster: {', '.join(foreign)}.",
                "Remove such addresses from `join`, its names and its load balancer. To move this "
                "host to that cluster, stop its agent, delete servers.json in its data directory, "
                "and start it with only that cluster in `join`.",
                warning=in_contact,
                public=not in_contact,
            )
