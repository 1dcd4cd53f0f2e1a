"""Real servers, agents and proxies in a simulated world with fixed delays, and their clients."""

import asyncio
import time
from collections.abc import Callable, Collection, Coroutine, Iterator
from contextlib import ExitStack, closing, contextmanager
from random import Random
from typing import Any
from unittest import mock

import h11

from raftreg.config import HTTP_PORT_DEFAULT
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.raft.api import Role
from raftreg.raft.replica import Replica
from raftreg.raft.storage.wal import SEGMENT_BYTES_MAX
from raftreg.server.history.recorder import Recorder
from raftreg.server.machine import RegistryMachine
from raftreg_cli.processes.run_server import replica_settings
from raftreg_cli.processes.server_process import ServerParts, run_server_process
from tests.sim.sim_disk import SimDisk
from tests.sim.whole import loop, net, taps
from tests.sim.whole.process import EPOCH_S, AgentProcess, Process, ServerProcess, SimClock
from tests.sim.whole.seams import installed
from tests.sim.whole.world import WholeWorld
from tests.speed.counter import Counts, count

#: The first rounds of an operation fill caches and open connections, and are not counted.
WARM_UP = 5
ROUNDS = range(WARM_UP + 9)
# Delays are so short that few rounds meet a heartbeat or another timer.
_NETWORK_S, _DISK_S = 0.00005, 0.0002
#: Time advances in these steps. A round ends a step after its result, when followers have applied.
_STEP_S = 0.001
_STEPS_MAX = 5000


class WrongResponse(Exception):
    """An operation has failed, so its count would mean nothing."""


def expect(found: object, wanted: object) -> None:
    """Raise `WrongResponse` unless two values are equal."""
    if found != wanted:
        raise WrongResponse(f"expected {wanted!r:.300}, got {found!r:.300}")


class Server(ServerProcess):
    """Host with a server as in production: no invariants are checked, and the history is on."""

    def __init__(self, world: WholeWorld, name: str) -> None:
        super().__init__(world, name, world.size)
        self.is_clone = True  # the simulator does not watch the log and messages of a clone
        self.disk = SimDisk(self.rng, self._later, sync_delay_s=(_DISK_S, _DISK_S))

    def main(self, rng: Random) -> Coroutine[Any, Any, None]:
        """Run a whole server."""
        settings, clock, machine = self._settings(), SimClock(self), RegistryMachine()
        self.replica = Replica(
            replica_settings(settings), machine, clock, rng, lambda: lineage_of(machine.state)
        )
        history_dir = self.directory / "history"
        return run_server_process(
            ServerParts(
                settings=settings,
                replica=self.replica,
                machine=machine,
                clock=clock,
                rng=rng,
                history_dir=history_dir,
            )
        )

    @property
    def leads(self) -> bool:
        """Return whether this server is the leader."""
        return self.replica.status().role is Role.LEADER


class Client(asyncio.Protocol):
    """HTTP connection that stays open. It only stores bytes while bytecodes are counted."""

    def __init__(self) -> None:
        self._received = bytearray()

    def connection_made(self, transport: Any) -> None:
        """See asyncio."""
        self.send = transport.write

    def data_received(self, data: bytes) -> None:
        """See asyncio."""
        self._received += data

    def body(self) -> bytes | None:
        """Return the body of the response; None while it is incomplete.

        Raises:
            WrongResponse: The status is not 200.
        """
        if not self._received:
            return None
        parser = h11.Connection(h11.CLIENT)
        parser.send(h11.Request(method="GET", target="/", headers=[("Host", "speed")]))
        parser.receive_data(bytes(self._received))
        events = []
        while not isinstance(event := parser.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                return None
            events.append(event)
        body = b"".join(each.data for each in events[1:])
        expect((events[0].status_code, body), (200, body))
        return body

    def request(self, request: bytes) -> None:
        """Forget the last response, and send a request."""
        self._received.clear()
        self.send(request)


class Rig:
    """The world of one operation, and the counts of its rounds."""

    def __init__(self, world: WholeWorld) -> None:
        self.world = world
        self._rounds: list[Counts] = []

    def leader(self, operator: str = "") -> Server:
        """Start three servers, and return their leader.

        Args:
            operator: Management token; "" turns access control off.
        """
        world = self.world
        world.size, world.operator = 3, operator
        world.servers = {name: Server(world, name) for name in ("n1", "n2", "n3")}
        world.start()
        world.run(3)
        (leader,) = (server for server in world.servers.values() if server.leads)
        return leader

    def agent(self) -> AgentProcess:
        """Start three servers and an agent. Return the agent, which can only reach followers."""
        world, leader = self.world, self.leader()
        agent = world.agents["a1"] = AgentProcess(world, "a1")
        world.network.cut(agent.name, leader.name)
        agent.start()
        world.run(3)
        return agent

    def connect(self, host: Process, port: int = HTTP_PORT_DEFAULT) -> Client:
        """Open a connection to a host."""
        connect = self.world.clients.loop.create_connection
        return self.call(lambda: connect(Client, host.machine.address, port))[1]

    def call[T](
        self,
        work: Callable[[], Coroutine[Any, Any, T]],
        host: Process | None = None,
        *,
        counted: bool = False,
    ) -> T:
        """Return the result of a coroutine on a host; `counted` makes the call a round."""
        results = self.world.spawn(work, host)
        self._run_until(lambda: bool(results), counted)
        return results[0]

    def ask(self, client: Client, request: bytes, *, counted: bool = False) -> bytes:
        """Send a request, and return the body of its response; `counted` makes it a round."""
        return self.ask_all({client: request}, counted=counted)[0]

    def ask_all(self, requests: dict[Client, bytes], *, counted: bool = False) -> list[bytes]:
        """Send a request on each connection at the same time, as `ask` does."""
        for client, request in requests.items():
            client.request(request)
        return self.responses(requests, counted=counted)

    def responses(self, clients: Collection[Client], *, counted: bool = False) -> list[bytes]:
        """Wait for the responses to requests that were sent, as `ask` does."""
        self._run_until(lambda: all(client.body() is not None for client in clients), counted)
        return [client.body() or b"" for client in clients]

    def idle(self, seconds: float) -> None:
        """Count a round in which only time passes."""
        self._rounds.append(Counts())
        self._advance(seconds, counted=True)

    def cheapest(self) -> Counts:
        """Return the counts of the cheapest round: others have met a heartbeat or another timer."""
        expect(len(self._rounds) >= len(ROUNDS), True)
        return min(self._rounds[WARM_UP:], key=Counts.total)

    def _run_until(self, is_done: Callable[[], bool], counted: bool) -> None:
        if counted:
            self._rounds.append(Counts())
        for _ in range(_STEPS_MAX):
            is_last = is_done()
            self._advance(_STEP_S, counted)
            if is_last:
                return
        raise WrongResponse(f"no response in {_STEPS_MAX * _STEP_S:g} simulated seconds")

    def _advance(self, seconds: float, counted: bool) -> None:
        if counted and len(self._rounds) > WARM_UP:
            self._rounds[-1].update(count(lambda: self.world.run(seconds)))
        else:
            self.world.run(seconds)


@contextmanager
def new_rig() -> Iterator[Rig]:
    """Give a world that has only the host of the clients."""
    world = WholeWorld(seed=0, size=0)
    world.segment_bytes = SEGMENT_BYTES_MAX
    with ExitStack() as stack:
        for target, name, instead in (
            (net, "_LAN_S", (_NETWORK_S, _NETWORK_S)),
            (net, "_LOOPBACK_S", (_NETWORK_S, _NETWORK_S)),
            (loop, "_JOB_S", (_DISK_S, _DISK_S)),
            (taps, "of_leases", lambda _: ()),
            (taps, "of_views", lambda _: ()),
            (Recorder, "start", lambda *_: None),  # its thread runs in real time
            (time, "time", lambda: EPOCH_S + world.timeline.now),  # for the header Date
        ):
            stack.enter_context(mock.patch.object(target, name, instead))
        stack.enter_context(installed(world))
        stack.enter_context(closing(world))
        # Clocks that drift would let the seed decide which timers fire together.
        world.on_start = lambda host: setattr(host.loop, "rate", 1.0)
        world.clients.start()
        yield Rig(world)
