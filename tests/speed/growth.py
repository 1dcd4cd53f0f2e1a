"""Counts the bytecodes of each route's ordinary call in a simulated cluster of a given size.

python -m tests.speed.growth TEXT    # the functions that grow most, for routes with this text
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.holds.request import uuid_of
from bench.holds.store import Size
from bench.operations.clusters import GROWTH, fill
from bench.operations.operation import Operation, Step
from bench.operations.routes import operations
from bench.operations.routes.calls import change
from bench.operations.site import Site
from raftreg.config import HTTP_PORT_DEFAULT
from tests.sim.whole.process import AgentProcess
from tests.speed.counter import Counts, count
from tests.speed.rig import Rig, Server, new_rig

SMALL = Size(keys=200, services=30, instances=20, local=10, sessions=20, tokens=30, entries=20)
_BENCH = str(Path(__file__).parents[2] / "bench")
_STEP_S = 0.001


class Registry:
    """A server and an agent with access control, filled with the data of a size."""

    def __init__(self, rig: Rig, size: Size) -> None:
        self._world = world = rig.world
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

    def cost(self, operation: Operation) -> Counts:
        """Return the counts of a call that follows changes, so that no cache hides its cost.

        The first call is not counted. Of the others the cheapest has met no timer.
        """
        rounds = []
        for is_counted in (False, True, True):
            kept = self._site.new_call()
            self._run(operation.before, kept)
            self._run(change, kept)
            if is_counted:
                counts = count(lambda: self._run(operation.run, kept))  # noqa: B023 - called at once
                rounds.append(Counts({at: n for at, n in counts.items() if _BENCH not in at[0]}))
            else:
                self._run(operation.run, kept)
            self._run(operation.after, kept)
        return min(rounds, key=Counts.total)

    def _run(self, step: Step | None, kept: dict) -> None:
        """Run a step, and a little longer, so that the agent has followed it."""
        if step is not None:
            results = self._world.spawn(lambda: step(self._site, kept))
            while not results:
                self._world.run(_STEP_S)
            self._world.run(_STEP_S)


@contextmanager
def registry(size: Size) -> Iterator[Registry]:
    """Give a filled registry. Only one can exist at a time."""
    with new_rig() as rig:
        yield Registry(rig, size)


def costs(chosen: list[Operation]) -> dict[str, tuple[Counts, Counts]]:
    """Return the counts of operations by their names: at the small size, and at ten times that."""
    by_size = []
    for size in (SMALL, SMALL.times(GROWTH)):
        with registry(size) as filled:
            by_size.append([filled.cost(each) for each in chosen])
    return {each.name: (small, large) for each, small, large in zip(chosen, *by_size, strict=True)}


def grown(small: Counts, large: Counts) -> str:
    """Describe the growth, with the functions that add most to it."""
    lines = [f"{small.total():,} -> {large.total():,} bytecodes"]
    lines += (
        f"{n:+12,} {Path(file).name} {name}" for (file, name), n in (large - small).most_common(6)
    )
    return "\n".join(lines)


if __name__ == "__main__":
    found = costs([each for each in operations() if sys.argv[1] in each.name])
    for name, counts in found.items():
        sys.stdout.write(f"{name}: {grown(*counts)}\n")
