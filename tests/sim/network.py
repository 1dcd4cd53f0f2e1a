"""Links between simulated servers: delay, interruptions in one or both directions, resets."""

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Any

from raftreg.raft.network.wire import decode_message, encode_message
from tests.sim.states import Rare

if TYPE_CHECKING:
    from tests.sim.world import World

#: Of the messages that were on a connection when it broke, so many still arrive: the receiver had
#: them in its buffers. They may come after what the next connection brings.
LATE_SHARE = 0.3
LATE_S = (0.01, 0.05, 1.5)
#: Types of requests and their replies, and the field that relates them.
_EXCHANGES = (
    ("append_entries", "next_node_idx", "term"),
    ("request_vote", "response_vote", "term"),
    ("pre_vote", "pre_vote_reply", "round"),
    ("read_ping", "read_echo", "sequence"),
    ("read_request", "read_reply", "id"),
)
_REPLY_TO = {request: reply for request, reply, _ in _EXCHANGES}
_NUMBER = {kind: field for *kinds, field in _EXCHANGES for kind in kinds}


class SimNetwork:
    """Links with delay and in order, one per direction.

    A connection neither repeats nor reorders messages. When it breaks, messages in flight are lost
    or arrive late, but never at another process than the one they were sent to.

    Attributes:
        stale_share: Share of the requests that first get the reply to an earlier request, even of
            an earlier process. A peer that is slow for long enough has the same effect. As many
            replies arrive twice.
        is_silent: A blocked link loses messages without a sign to the sender.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._up: set[tuple[str, str]] = set()
        self._blocked: set[tuple[str, str]] = set()
        self._epoch: defaultdict[tuple[str, str], int] = defaultdict(int)
        self._last: defaultdict[tuple[str, str], float] = defaultdict(float)
        self._slow: dict[tuple[str, str], tuple[float, float]] = {}
        self.in_flight_bytes: Counter[tuple[str, str]] = Counter()
        self.delay_s = (0.0005, 0.005)
        self.sent = 0
        self.stale_share = 0.0
        self.is_silent = False
        self._replies: defaultdict[tuple[str, str, str], dict[int, bytes]] = defaultdict(dict)

    def send(self, source: str, target: str, message: dict[str, Any]) -> bool:
        """Queue a message; drop it if the link is down."""
        link = (source, target)
        if link not in self._up:
            return False
        self.sent += 1
        world = self._world
        world.invariants.sending(source, target, message)
        if link in self._blocked:
            return True
        body = encode_message(message)
        self._mix_up(source, target, message, body)
        delay_s = world.rng.uniform(*self._slow.get(link, self.delay_s))
        at = max(self._last[link], world.scheduler.now + delay_s)
        self._last[link] = at
        epoch, process = self._epoch[link], world.servers[target].incarnation
        self.in_flight_bytes[link] += len(body)

        def deliver(late: bool = False) -> None:
            if not late:
                self.in_flight_bytes[link] -= len(body)
            if target not in world.servers or world.servers[target].incarnation != process:
                return
            if late or (self._epoch[link] == epoch and link in self._up):
                world.deliver(source, target, decode_message(body))
            elif world.rng.random() < LATE_SHARE:
                delay_s = world.rng.uniform(0, world.rng.choice(LATE_S))
                world.scheduler.call_later(delay_s, lambda: deliver(True))

        world.scheduler.call_later(at - world.scheduler.now, deliver)
        return True

    def _mix_up(self, source: str, target: str, message: dict[str, Any], body: bytes) -> None:
        """Keep a reply, or answer a request by a kept one: with the same number, if possible."""
        world, kind = self._world, message["type"]
        if not self.stale_share or kind not in _NUMBER:
            return
        number = message[_NUMBER[kind]]
        if kind not in _REPLY_TO:
            self._replies[source, target, kind][number] = body
            if kind != "next_node_idx" and world.rng.random() < self.stale_share:
                self._repeat(source, target, body)
            return
        earlier = self._replies[target, source, _REPLY_TO[kind]]
        if kind == "append_entries":
            earlier = {} if number in earlier else earlier  # only at the start of a term
        if earlier and world.rng.random() < self.stale_share:
            world.reached(Rare.LATE_REPLY)
            self._repeat(target, source, earlier.get(number) or next(reversed(earlier.values())))

    def _repeat(self, source: str, target: str, body: bytes) -> None:
        server = self._world.servers[target]
        self._world.scheduler.call_later(
            0.0001, lambda: server.receive(source, decode_message(body))
        )

    def block(self, source: str, target: str) -> None:
        """Break one direction until `unblock_all`."""
        self._blocked.add((source, target))
        if not self.is_silent:
            self.down(source, target)

    def cut_off(self, name: str) -> None:
        """Break all links of a server in both directions until `unblock_all`."""
        for other in sorted(self._world.servers):
            if other != name:
                self.block(name, other)
                self.block(other, name)

    def slow(self, source: str, target: str, delay_s: tuple[float, float]) -> None:
        """Delay messages in one direction until `unblock_all`."""
        self._slow[source, target] = delay_s

    def unblock(self, a: str, b: str) -> None:
        """Restore both directions between two servers."""
        self._blocked -= {(a, b), (b, a)}
        self.connect_all()

    def unblock_all(self) -> None:
        """Restore all links to normal speed."""
        for link in sorted(self._blocked):
            self.down(*link)
        self._blocked.clear()
        self._slow.clear()
        self.connect_all()

    def reset(self, source: str, target: str) -> None:
        """Break a connection that is opened again at once."""
        self.down(source, target)
        self._connect((source, target))

    def down(self, source: str, target: str) -> None:
        """Break one direction now; it recovers when it is not blocked."""
        link = (source, target)
        if link in self._up:
            self._up.discard(link)
            self._epoch[link] += 1
            server = self._world.servers[source]
            if server.node is not None:
                server.node.peer_disconnected(target)
                server.poke()

    def isolate(self, name: str) -> None:
        """Break all links of a process that has ended."""
        for other in sorted(self._world.servers):
            if other != name:
                self.down(name, other)
                self.down(other, name)

    def connect_all(self) -> None:
        """Connect all running servers that no fault separates."""
        for source in sorted(self._world.servers):
            for target in sorted(self._world.servers):
                self._connect((source, target))

    def _connect(self, link: tuple[str, str]) -> None:
        source, target = link
        if source == target or link in self._up or link in self._blocked:
            return
        ours, theirs = self._world.servers[source], self._world.servers[target]
        if ours.node is None or theirs.node is None:
            return
        self._up.add(link)
        ours.node.peer_connected(target)
        ours.poke()


class Port:
    """Network of one server."""

    def __init__(self, network: SimNetwork, name: str) -> None:
        self._network = network
        self._name = name

    def send(self, peer: str, message: dict[str, Any]) -> bool:
        """See `Network.send`."""
        return self._network.send(self._name, peer, message)

    def buffered_bytes(self, peer: str) -> int:
        """Return the size of the messages in flight to a peer."""
        return self._network.in_flight_bytes[self._name, peer]
