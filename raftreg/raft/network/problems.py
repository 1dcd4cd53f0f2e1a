"""Problems of the Raft port. A server finds them without a leader."""

from collections.abc import Iterator, Mapping

from raftreg.problems import Problem
from raftreg.raft.network.peers import Address
from raftreg.wording import listed


def refused_peers(node: str, refusals: Mapping[Address, str]) -> Iterator[Problem]:
    """Yield a problem for each cause in `PeerTransport.refusals`."""
    for cause in sorted(set(refusals.values())):
        peers = listed(sorted(str(at) for at, each in refusals.items() if each == cause))
        yield Problem(
            "peer_refused",
            f"Server {node} reaches {peers}, but the Raft handshake keeps failing: {cause}.",
            "Correct that, and run `sudo raftreg reload` on the changed server. The network "
            "is not at fault.",
            part=peers,
        )
