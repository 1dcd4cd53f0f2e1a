"""Counts the bytecodes of the routes' ordinary calls, in a simulated cluster of two sizes."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import bench
from bench.holds.request import uuid_of
from bench.holds.store import Size
from bench.operations.clusters import GROWTH, fill
from bench.operations.operation import Operation, Step
from bench.operations.routes.calls import change
from bench.operations.site import Site
from raftreg.config import HTTP_PORT_DEFAULT
from tests.sim.whole.process import AgentProcess
from tests.sim.whole.world import WholeWorld
from tests.speed.counter import Counts, count
from tests.speed.rig import Server, new_rig

_SMALL = Size(keys=200, services=30, instances=20, local=10, sessions=20, tokens=30, entries=20)
#: Files of the client.
_IGNORED = (*bench.__path__, asyncio.streams.__file__)
_STEP_S = 0.001


class _Registry:
    """A server and an agent with access control, filled with the data of a size."""

    def __init__(self, world: WholeWorld, size: Size) -> None:
        self._world = world
        world.size, world.operator = 1, uuid_of("operator")
        server = world.servers["n1"] = Server(world, "n1")
        agent = world.agents["a1"] = AgentProcess(world, "a1")
        world.start()
        world.run(3)
        self._site = Site(
            size=size,
            server=f"{server.machine.address}:{HTTP_PORT_DEFAULT}",
            agent=f"{agent.machine.address}:{HTTP_PORT_DEFAULT}",
            directory=world.directory,
            token=world.operator,
        )
        self._run(lambda site, _: fill(site), {})
        world.run(3)

    def rounds(self, operation: Operation) -> Iterator[Counts]:
        """Yield the counts of two calls, since one may meet a timer. A first call is not counted.

        Each follows changes, so that no cached response hides its cost.
        """
        self._call(operation, counted=False)
        for _ in range(2):
            yield self._call(operation, counted=True)

    def _call(self, operation: Operation, *, counted: bool) -> Counts:
        kept, counts = self._site.new_call(), Counts()
        self._run(operation.before, kept)
        self._run(change, kept)
        if counted:
            counts = count(lambda: self._run(operation.run, kept))
        else:
            self._run(operation.run, kept)
        self._run(operation.after, kept)
        return Counts({at: n for at, n in counts.items() if not at[0].startswith(_IGNORED)})

    def _run(self, step: Step | None, kept: dict) -> None:
        """Run a step, and a little longer, so that the agent has followed it."""
        if step is not None:
            results = self._world.spawn(lambda: step(self._site, kept))
            while not results:
                self._world.run(_STEP_S)
            self._world.run(_STEP_S)


@contextmanager
def _registry(size: Size) -> Iterator[_Registry]:
    with new_rig() as rig:
        yield _Registry(rig.world, size)


def misses(operations: list[Operation]) -> dict[str, str]:
    """Return the operations that grow more than their scope allows, each with its profile."""
    with _registry(_SMALL) as registry:
        at_small = [min(registry.rounds(each), key=Counts.total) for each in operations]
    found = {}
    with _registry(_SMALL.times(GROWTH)) as registry:
        for each, small in zip(operations, at_small, strict=True):
            for large in registry.rounds(each):
                if large.total() <= small.total() * each.scope.value:
                    break
            else:
                found[each.name] = _profile(small, large)
    return found


def _profile(small: Counts, large: Counts) -> str:
    """Describe the growth, with the functions that add most to it."""
    most = (large - small).most_common(6)
    lines = (f"{n:+12,} {Path(file).name} {name}" for (file, name), n in most)
    return "\n".join((f"{small.total():,} -> {large.total():,} bytecodes", *lines))
