"""`python -m bench.fleet.worker`: runs simulated agents, and takes `orders` on stdin."""

import asyncio
import gc
import logging
import math
import os
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from random import Random
from typing import Final

import msgspec
import structlog
import uvloop

from bench.fleet.agent import Agent, Shared
from bench.fleet.chunks import Chunks
from bench.fleet.hosts import HostRows, name_of, node_of, token_of
from bench.fleet.network import CLOCK
from bench.fleet.orders import Order, Report, Setup
from bench.fleet.traffic import Reports, watch
from raftreg.client.tls import ClientTls, TlsOptions
from raftreg.remote.known_servers import Member

_LOOK_S: Final = 0.05
_SETTLING: Final = 12  #: agents that open their links at a time, between events
_SLICE: Final = 20  #: agents that are handled in one turn of the loop


def shared_of(setup: Setup) -> Shared:
    """Return what the agents of a worker have in common."""
    # A check of the server's certificate would cost only the simulator.
    options = TlsOptions(verify=False, client_cert=setup.cert_file, client_key=setup.key_file)
    context = options.context()
    # The system's OpenSSL may prefer P-384, with which a handshake takes four times as long.
    context.set_ecdh_curve("prime256v1")
    return Shared(
        members=[Member(*server) for server in setup.servers.items()],
        nodes=dict.fromkeys(map(name_of, range(setup.hosts)), node_of(0)),
        tls=ClientTls(enabled=True, context=lambda: context),
        rng=Random(),
        chunks=Chunks(),
    )


class Worker:
    """The agents of this process. Each public method carries out the `Order` of its name.

    Args:
        setup: Which agents they are.
        tasks: Owns their tasks.
    """

    def __init__(self, setup: Setup, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self._shared = shared_of(setup)
        self._agents: dict[int, Agent] = {}
        for number in setup.numbers:
            token, has_links = token_of(setup.secret, number), number >= setup.without_links
            agent = Agent(HostRows(number), token, self._shared, has_links=has_links)
            agent.view.resume_at(setup.epoch, setup.index)
            agent.skip_start()
            self._agents[number] = agent
        self._counts: Counter[str] = Counter()
        self._delays: Counter[int] = Counter()
        self._lag_s = 0.0
        self._cpu_s = 0.0
        self._traffic: list[asyncio.Task[None]] = []
        self._next: dict[int, Agent] = {}
        tasks.create_task(self._watch_loop())

    async def _watch_loop(self) -> None:
        while True:
            due_s = CLOCK.monotonic() + _LOOK_S
            await asyncio.sleep(_LOOK_S)
            self._lag_s = max(self._lag_s, CLOCK.monotonic() - due_s)

    def _chosen(self, order: Order) -> dict[int, Agent]:
        return {n: agent for n, agent in self._agents.items() if order.first <= n < order.last}

    async def begin(self, order: Order) -> None:
        """Count from now on."""
        self._counts.clear()
        self._delays.clear()
        self._lag_s = 0.0
        self._shared.chunks.begin(order.since_s)
        self._cpu_s = time.process_time()

    async def report(self, _: Order) -> Report:
        """Return all figures."""
        chunks = self._shared.chunks
        own = {"cpu_s": time.process_time() - self._cpu_s, "view_bytes": chunks.received_bytes}
        delays = self._delays + chunks.delays()
        counts = {**self._counts, **own}
        return Report(counts=counts, delays=dict(delays), lag_s=self._lag_s)

    async def count(self, order: Order) -> Report:
        """Return the counts, with the running agents that were not served after `since_s`."""
        agents = (agent for agent in self._chosen(order).values() if agent.is_running)
        unserved = sum(not agent.is_served(order.since_s) for agent in agents)
        return Report(counts={**self._counts, "unserved": unserved})

    async def settle(self, _: Order) -> None:
        """Bring all agents into the state of a fleet that has run undisturbed for long."""
        while self._traffic:
            self._traffic.pop().cancel()
        waiting = iter(self._agents.values())

        async def settle() -> None:
            async for agent in _in_slices(waiting):
                await agent.settle(self._tasks)

        await asyncio.gather(*(settle() for _ in range(_SETTLING)))

    async def silence(self, order: Order) -> None:
        """Let hosts lose their network."""
        await asyncio.gather(*(one.stop(silently=True) for one in self._chosen(order).values()))

    async def resume(self, order: Order) -> None:
        """Give hosts their network back, within `seconds`."""
        for agent in self._chosen(order).values():
            agent.start(self._tasks, order.seconds * self._shared.rng.random())

    async def prepare(self, order: Order) -> None:
        """Create the next processes of agents. That takes long, and is no part of the event."""
        chosen = _in_slices(self._chosen(order).items())
        self._next = {number: agent.restarted() async for number, agent in chosen}

    async def restart(self, order: Order, *, has_view: bool = True) -> None:
        """Replace the agents of `prepare` within `seconds`. They have saved their views."""

        async def restart(number: int, new: Agent) -> None:
            await asyncio.sleep(order.seconds * self._shared.rng.random())
            old, self._agents[number] = self._agents[number], new
            await old.stop()
            if has_view:
                new.view.resume_at(*old.view.position)
            new.start(self._tasks)

        await asyncio.gather(*(restart(*each) for each in self._next.items()))

    async def replace(self, order: Order) -> None:
        """Restart the agents of `prepare` without their saved views."""
        await self.restart(order, has_view=False)

    async def change(self, order: Order) -> None:
        """Change `per_s` checks a second, of one host after the other."""
        agents, began_s = list(self._agents.values()), CLOCK.monotonic()
        self._shared.rng.shuffle(agents)
        for turn in range(math.ceil(order.per_s * order.seconds)):
            due_s = began_s + (turn + self._shared.rng.random()) / order.per_s
            await _until(due_s)
            agents[turn % len(agents)].change()
            self._counts["changes"] += 1

    async def send_reports(self, _: Order) -> None:
        """Begin to send the reports of sidecars from all hosts. They last until `settle`."""
        async for agent in _in_slices(self._agents.values()):
            self._traffic.append(self._tasks.create_task(Reports(agent, self._counts).run()))

    async def watch(self, order: Order) -> None:
        """Begin a blocking query on each host within `seconds`. They last until `settle`."""
        began_s = CLOCK.monotonic()
        for turn, agent in enumerate(self._agents.values()):
            due_s = began_s + order.seconds * turn / len(self._agents)
            await _until(due_s)
            watching = watch(agent, self._counts, self._delays)
            self._traffic.append(self._tasks.create_task(watching))


async def _until(due_s: float) -> None:
    """Wait for a time. If it has passed, go on at once, so that a busy loop lowers no rate."""
    if (left_s := due_s - CLOCK.monotonic()) > 0:
        await asyncio.sleep(left_s)


async def _in_slices[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield items, and let the agents run in between."""
    for position, item in enumerate(items):
        if position % _SLICE == 0:
            await asyncio.sleep(0)
        yield item


async def _serve() -> None:
    orders = asyncio.StreamReader(limit=1 << 20)
    protocol = asyncio.StreamReaderProtocol(orders)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    async with asyncio.TaskGroup() as tasks:
        worker = Worker(msgspec.json.decode(await orders.readline(), type=Setup), tasks)
        async for line in orders:
            order = msgspec.json.decode(line, type=Order)
            report = await getattr(worker, order.action)(order) or Report()
            print(msgspec.json.encode(report).decode(), flush=True)
        sys.exit(0)


def drop_logs() -> None:
    """Keep the agent's parts in this process from logging."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))


def main() -> None:
    """Carry out orders until stdin ends."""
    drop_logs()
    os.nice(10)  # an agent that a response wakes must not take the core of its server
    # A full collection stalls the loop for seconds. But without any, errors would fill the memory.
    gc.set_threshold(10_000, 2, 200)
    uvloop.run(_serve())


if __name__ == "__main__":
    main()
