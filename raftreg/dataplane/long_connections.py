"""Ends TCP connections, tunnels and WebSockets that are denied, or whose peer is withdrawn or dead.

They carry new requests for days, and the mesh chooses their instance only once. An instance with
failing checks is still among the endpoints, so it keeps its connections.
"""

import math
from collections import Counter
from collections.abc import Callable, Sequence
from functools import cache
from typing import Final

import msgspec

from raftreg.client.transport.dead_peers import Connected, is_dead
from raftreg.dataplane.log import get_logger
from raftreg.mesh.call_machine import CallMachine, Stage
from raftreg.mesh.decide import Mesh

#: Interval at which the peers of a connection are checked, which takes system calls.
_PEERS_S: Final = 5.0

_log = get_logger(__name__)


class LongConnection(msgspec.Struct):
    """An open connection to an instance.

    Attributes:
        mesh: Made the decisions for it.
        machine: Its call, which must have an instance. The connection is forgotten when it is over.
        ends: Its sockets.
        abort: Resets the connection.
        close: Ends it at a good moment, within seconds; None: `abort` ends it.
        withdrawn_s: Time since which its instance is withdrawn.
        revision: Configuration whose intentions have allowed it last.
        checked_s: Time of the last check of its peers.
    """

    mesh: Mesh
    machine: CallMachine
    ends: Sequence[Connected]
    abort: Callable[[], None]
    close: Callable[[], None] | None = None
    withdrawn_s: float = math.inf
    revision: str | None = None
    checked_s: float = -math.inf


class LongConnections:
    """The long connections of a process.

    Args:
        places: Returns address and port of each instance of an upstream that is not withdrawn.
    """

    def __init__(self, places: Callable[[Mesh, str], set[tuple[str, int]]]) -> None:
        self._places = places
        self._open: list[LongConnection] = []

    def add(self, connection: LongConnection) -> None:
        """Watch a connection."""
        self._open.append(connection)

    def end_distrusted(self, distrusts: Callable[[Connected], bool]) -> None:
        """End the connections with a peer whose root is removed."""
        for each in self._open:
            if each.machine.stage is not Stage.OVER and any(map(distrusts, each.ends)):
                each.abort()

    def sweep(self, now_s: float) -> None:
        """End the connections that are due, and log them by instance."""
        places = cache(self._places)
        ended: Counter[tuple[str, str, str]] = Counter()
        before, self._open = self._open, []
        for each in before:
            if each.machine.stage is Stage.OVER:
                continue
            name, instance = each.machine.served_by
            upstream = each.mesh.upstreams.get(name)  # missing if its entries are unusable
            grace_s = upstream.settings.timeouts.drain_s if upstream is not None else 0.0
            stays = not grace_s or (instance.address, instance.port) in places(each.mesh, name)
            each.withdrawn_s = math.inf if stays else min(each.withdrawn_s, now_s)
            if _is_denied(each):
                each.abort()
                ended[name, instance.key, "an intention denies the call"] += 1
            elif now_s >= each.withdrawn_s + grace_s:
                (each.close or each.abort)()
                ended[name, instance.key, "the instance is withdrawn (Timeouts.Drain)"] += 1
            elif _has_dead_peer(each, now_s):
                each.abort()
                ended[name, instance.key, "the other host does not answer"] += 1
            else:
                self._open.append(each)
        for (name, key, reason), count in ended.items():
            _log.info("connections_ended", upstream=name, instance=key, count=count, reason=reason)


def _is_denied(connection: LongConnection) -> bool:
    checked, connection.revision = connection.revision, connection.mesh.revision
    upstreams = connection.mesh.upstreams
    return checked != connection.revision and connection.machine.is_denied_by(upstreams)


def _has_dead_peer(connection: LongConnection, now_s: float) -> bool:
    if now_s < connection.checked_s + _PEERS_S:
        return False
    connection.checked_s = now_s
    return any(map(is_dead, connection.ends))
