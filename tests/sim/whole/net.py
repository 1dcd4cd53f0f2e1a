"""Simulated hosts and the paths between them: delay, loss, interruptions, power failures."""

import asyncio
from collections import deque
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any

from tests.sim.whole.stream import Direction, End, Host, Listener, Packet, SimDatagrams

if TYPE_CHECKING:
    from tests.sim.whole.loop import ProcessLoop
    from tests.sim.whole.timeline import Timeline

_LOOPBACK_S = (0.00001, 0.00003)
_LAN_S = (0.0002, 0.002)
#: A lost packet is sent again after this; so is what waited for a path to open.
_AGAIN_S = (0.05, 0.25)
#: On a line of limited bandwidth, connections take turns of this length.
_TURN_S = 0.01


class Path:
    """Packets from one host to another.

    Attributes:
        blocked: No packet arrives; TCP repeats them.
        delay_s: Shortest and longest delay.
        loss: Share of the packets that has to be sent again.
        bytes_per_s: Bandwidth, which all connections share; 0 for no limit.
    """

    def __init__(self, timeline: Timeline, rng: Random, delay_s: tuple[float, float]) -> None:
        self._timeline = timeline
        self._rng = rng
        self._usual_s = delay_s
        self.blocked = False
        self.delay_s = delay_s
        self.loss = 0.0
        self.waiting: dict[Direction, None] = {}
        self.bytes_per_s = 0.0
        self._senders: deque[Direction] = deque()

    def enqueue(self, direction: Direction) -> None:
        """Give a connection turns on the line until it has sent everything."""
        if direction not in self._senders:
            self._senders.append(direction)
            if len(self._senders) == 1:
                self._begin_turn()

    def _begin_turn(self) -> None:
        rate = self.bytes_per_s or 1e9
        size_bytes = min(self._senders[0].next_bytes(), int(rate * _TURN_S) + 1)
        self._timeline.call_later(size_bytes / rate, lambda: self._end_turn(size_bytes))

    def _end_turn(self, size_bytes: int) -> None:
        direction = self._senders.popleft()
        if direction.transmit(size_bytes):
            self._senders.append(direction)
        if self._senders:
            self._begin_turn()

    def take_s(self) -> float:
        """Return the delay of the next packet."""
        rng, (least_s, most_s) = self._rng, self.delay_s
        delay_s = least_s + (most_s - least_s) * rng.random()
        while self.loss and rng.random() < self.loss:
            delay_s += rng.uniform(*_AGAIN_S)
        return delay_s

    def calm(self) -> None:
        """End delay, loss and the limit of the bandwidth."""
        self.delay_s = self._usual_s
        self.loss = self.bytes_per_s = 0.0

    def open(self) -> None:
        """Deliver the packets that have waited."""
        self.blocked = False
        waiting, self.waiting = self.waiting, {}
        for direction in waiting:
            self._timeline.call_later(self._rng.uniform(*_AGAIN_S), direction.pump)


class Machine(Host):
    """Simulated host: everything that survives the process on it.

    Attributes:
        network: All hosts.
        powered: Without power the host neither accepts nor refuses connections.
        process: Event loop of the process that runs on it.
        ends: Open connections.
        listeners: By port.
    """

    def __init__(self, network: Network, name: str, address: str) -> None:
        self.network = network
        self.name = name
        self.address = address
        self.powered = True
        self.process: ProcessLoop | None = None
        self.ends: dict[End, None] = {}
        self.listeners: dict[int, Listener] = {}
        self.datagrams: dict[int, SimDatagrams] = {}
        self._port = 40_000

    def free_port(self) -> int:
        """Return a free port."""
        self._port += 1
        return self._port

    def close_all(self, rng: Random) -> None:
        """Close all sockets, as the kernel does when a process ends."""
        self.listeners.clear()
        self.datagrams.clear()
        for end in list(self.ends):
            end.vanish(Packet.EOF if rng.random() < 0.5 else Packet.RESET)

    def lose_power(self) -> None:
        """Turn the host off without closing its connections."""
        self.powered = False
        self.listeners.clear()
        self.datagrams.clear()
        for end in list(self.ends):
            end.vanish(None)

    def regain_power(self) -> None:
        """Turn the host on: it refuses connections to ports without a listener."""
        if not self.powered:
            self.powered = True
            for path in self.network.paths_to(self.name):
                if not path.blocked:
                    path.open()


class Network:
    """All hosts and paths.

    Args:
        timeline: Simulated time.
        seed: Decides delays.
    """

    def __init__(self, timeline: Timeline, seed: int) -> None:
        self.timeline = timeline
        self.machines: dict[str, Machine] = {}
        self.sent = 0
        self._seed = seed
        self._by_address: dict[str, Machine] = {}
        self._paths: dict[tuple[str, str], Path] = {}

    def add(self, name: str) -> Machine:
        """Add a host with its own address."""
        machine = Machine(self, name, f"10.0.0.{len(self.machines) + 1}")
        self.machines[name] = machine
        self._by_address[machine.address] = machine
        return machine

    def at(self, address: str, source: Host) -> Machine | None:
        """Return the host that has an address, as seen from another host."""
        return (
            self.machines[source.name] if address == "127.0.0.1" else self._by_address.get(address)
        )

    def path(self, source: str, target: str) -> Path:
        """Return the path from one host to another."""
        path = self._paths.get((source, target))
        if path is None:
            # Of its own, so that what happens elsewhere does not change what happens here.
            rng = Random(f"{self._seed}/{source}>{target}")
            usual_s = _LOOPBACK_S if source == target else _LAN_S
            path = self._paths[source, target] = Path(self.timeline, rng, usual_s)
        return path

    def paths_to(self, name: str) -> list[Path]:
        """Return all paths to a host."""
        return [self.path(source, name) for source in self.machines]

    # --- faults

    def block(self, source: str, target: str) -> None:
        """Interrupt one direction."""
        if source != target:
            self.path(source, target).blocked = True

    def cut(self, a: str, b: str) -> None:
        """Interrupt both directions between two hosts."""
        self.block(a, b)
        self.block(b, a)

    def slow(self, a: str, b: str, *, round_trip_s: float = 0.0, bits_per_s: float = 0.0) -> None:
        """Delay both directions between two hosts, or limit their bandwidth."""
        if a != b:
            for path in (self.path(a, b), self.path(b, a)):
                path.delay_s = (_LAN_S[0] + round_trip_s / 2, _LAN_S[1] + round_trip_s / 2)
                path.bytes_per_s = bits_per_s / 8

    def cut_off(self, name: str, *, clients: tuple[str, ...] = ()) -> None:
        """Disconnect a host from all others except these."""
        for other in self.machines:
            if other not in clients:
                self.cut(name, other)

    def heal(self) -> None:
        """Restore all paths to normal speed."""
        for path in self._paths.values():
            path.calm()
            if path.blocked:
                path.open()

    def reset(self, rng: Random) -> None:
        """Break a connection between two hosts."""
        ends = [
            end
            for machine in self.machines.values()
            for end in machine.ends
            if end.out.path is not self.path(machine.name, machine.name)
        ]
        if ends:
            end = rng.choice(ends)
            end.broken()
            end.peer.broken()

    def reset_host(self, name: str) -> None:
        """Break all connections of a host; the bytes in flight are lost."""
        for end in list(self.machines[name].ends):
            end.broken()
            end.peer.broken()

    # --- datagrams

    def datagrams(
        self,
        loop: ProcessLoop,
        protocol: Any,
        local: tuple[str, int] | None,
        remote: tuple[str, int] | None,
    ) -> asyncio.DatagramTransport:
        """Open a UDP socket.

        Raises:
            OSError: The port is in use.
        """
        machine = loop.machine
        port = (local[1] if local else 0) or machine.free_port()
        if port in machine.datagrams:
            raise OSError(98, "Address already in use")
        transport = SimDatagrams(loop, protocol, (machine.address, port), remote)
        machine.datagrams[port] = transport
        return transport

    def send_datagram(self, sender: SimDatagrams, data: bytes, address: tuple[str, int]) -> None:
        """Deliver or lose a datagram."""
        target = self.at(address[0], sender.machine)
        if target is None:
            return
        path = self.path(sender.machine.name, target.name)
        if path.blocked or (path.loss and path.take_s() > path.delay_s[1]):
            return
        self.sent += 1

        def deliver() -> None:
            receiver = target.datagrams.get(address[1])
            if receiver is not None and target.powered:
                receiver.deliver(data, sender.address)

        self.timeline.call_later(path.take_s(), deliver)

    def call_later(self, delay_s: float, fn: Callable[[], None]) -> None:
        """See `Timeline.call_later`."""
        self.timeline.call_later(delay_s, fn)
