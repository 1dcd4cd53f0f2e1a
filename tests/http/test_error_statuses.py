"""Statuses and texts of errors, as programs written for Consul act on them."""

from collections.abc import Iterator

import raftreg.server.app  # noqa: F401  imports all errors of servers
import raftreg_agent.app  # noqa: F401  and those of agents
from raftreg.errors import BadStatus, MeshRefused, NoLeader, RaftregError, StoreFull


def _tree(root: type[RaftregError]) -> Iterator[type[RaftregError]]:
    yield root
    for child in root.__subclasses__():
        yield from _tree(child)


def test_failures_of_the_cluster_have_the_status_that_is_repeated() -> None:
    """Go's client repeats after 500 alone; after a 503 programs give up their locks.

    Sidecars answer for services, in the statuses of a gateway. A full store is no failure that a
    repetition mends.
    """
    kinds = [
        kind
        for kind in _tree(RaftregError)
        if "dataplane" not in kind.__module__ and not issubclass(kind, MeshRefused | BadStatus)
    ]
    assert len(kinds) > 20
    assert [kind for kind in kinds if kind.http_status > 500] == [StoreFull]


def test_a_missing_leader_is_told_in_words_that_clients_know() -> None:
    """The reason follows Consul's text, also when it has travelled between servers."""
    known = "No cluster leader: 1 of 3 servers is connected"
    assert NoLeader().message == "No cluster leader"
    assert NoLeader("1 of 3 servers is connected").message == known
    assert NoLeader(known).message == known
