"""Client that calls the sample services at a constant rate and records the results."""

import asyncio
import math
from collections import Counter, deque
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Final

import msgspec

from raftreg.dataplane.client import MeshClient
from raftreg.errors import RaftregError
from raftreg.runtime.clock import Clock
from raftreg_cli.demo.plan import AGREEMENT, ENTRIES, WEB, Host, Plan, edge_entry
from raftreg_cli.demo.probe import Probe

#: Name of this client in the mesh.
CALLER: Final = "shop"
CALLS_PER_S: Final = 20.0
_UNDER_WAY_MAX: Final = 100
_KEPT: Final = 100
_TIMEOUT_S: Final = 10.0
START_S_MAX: Final = 60.0
#: Number of calls after which experiments are allowed: failures at the start would prevent them.
_CALLS_BEFORE_EXPERIMENTS: Final = 100


#: Service, version and address of each instance in a chain of calls.
Path = tuple[tuple[str, str, str], ...]


class Called(msgspec.Struct, frozen=True):
    """Result of a call.

    Attributes:
        error: Reason of the failure; "" for a success.
        path: Instances that took part; empty after a failure.
        took_s: Duration in seconds.
    """

    error: str
    path: Path
    took_s: float


class Caller:
    """Calls `web`, which calls `api`, which calls `stock`.

    Args:
        host: Host whose agent is used.
        clock: Source of time.

    Attributes:
        count: Number of completed calls, from the first success on.
        errors: Number of failures among them.
        last: Results of the last 100 calls.
    """

    def __init__(self, host: Host, clock: Clock) -> None:
        self._host = host
        self._clock = clock
        self._under_way = 0
        self.count = 0
        self.errors = 0
        self.last: deque[Called] = deque(maxlen=_KEPT)
        #: The last failures, each with its monotonic time.
        self._failures: deque[tuple[float, str]] = deque(maxlen=_KEPT)

    async def run(self) -> None:
        """Call until cancelled."""
        async with (
            MeshClient(CALLER, agent=f"http://{self._host.http}") as mesh,
            asyncio.TaskGroup() as tasks,
        ):
            while True:
                if self._under_way < _UNDER_WAY_MAX:
                    self._under_way += 1
                    tasks.create_task(self._call(mesh))
                await asyncio.sleep(1 / CALLS_PER_S)

    async def _call(self, mesh: MeshClient) -> None:
        """Call the chain of services once, and record the result.

        Failures before the first success are not recorded.
        """
        began_s = self._clock.monotonic()
        error = ""
        path: Path = ()
        try:
            response = await mesh.get(f"http://{WEB.name}/", timeout_s=_TIMEOUT_S)
            if response.status == 200:
                path = path_of(await response.json())
            else:
                error = f"{response.status}: {(await response.text()).strip()}"
        except RaftregError as refused:
            error = refused.message
        finally:
            self._under_way -= 1
        if not self.count and error:
            return  # some services have not started yet
        self.count += 1
        now_s = self._clock.monotonic()
        self.last.append(Called(error, path, now_s - began_s))
        if error:
            self.errors += 1
            self._failures.append((now_s, error))

    def errors_text(self, count: int) -> str:
        """Describe the last `count` failures, at most 100; see `errors_text`."""
        failures = list(self._failures)[-count:] if count else []
        return errors_text(failures, self._clock.monotonic())

    def versions(self) -> Counter[str]:
        """Count the last calls by version of `api`."""
        return Counter(
            version for call in self.last for name, version, _ in call.path if name == "api"
        )


def errors_text(failures: Iterable[tuple[float, str]], now_s: float) -> str:
    """Return a line for each error, with its count and its times. Each begins with a line break.

    Args:
        failures: Monotonic time and error of failed calls, the earliest first.
        now_s: Monotonic time in seconds.
    """
    ages_s: dict[str, list[float]] = {}
    for at_s, error in failures:
        ages_s.setdefault(error, []).append(now_s - at_s)
    return "".join(
        f"\n{len(ages)} from {ages[0]:.1f} to {ages[-1]:.1f} s ago: {error}"
        for error, ages in ages_s.items()
    )


def path_of(body: Mapping[str, Any]) -> Path:
    """Return the instances that took part in a response of a sample service."""
    found = []
    at: Any = body
    while isinstance(at, Mapping):
        found.append((str(at["service"]), str(at["version"]), str(at["address"])))
        at = at.get("called")
    return tuple(found)


@asynccontextmanager
async def calling(
    layout: Plan, probe: Probe, clock: Clock, *, mesh: bool
) -> AsyncIterator[Caller | None]:
    """Call the sample services while a block runs. Gives None when there is no mesh."""
    if not mesh:
        yield None
        return
    caller = Caller(layout.agents[0], clock)

    async def work() -> None:
        await probe.until("a leader", lambda: _configured(probe, layout), START_S_MAX)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(caller.run())
            await _agree(probe, layout, caller)

    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(work())
        try:
            yield caller
        finally:
            running.cancel()


async def _configured(probe: Probe, layout: Plan) -> bool:
    """Write the configuration entries for the sample services and the edge."""
    for entry in (*ENTRIES, edge_entry(layout.agents[-1])):
        await probe.at(layout.servers[0]).request("PUT", "/v1/config", json=entry)
    return True


async def _agree(probe: Probe, layout: Plan, caller: Caller) -> None:
    """Agree to chaos experiments with `web`, once calls succeed."""

    async def agreed() -> bool:
        if caller.count < _CALLS_BEFORE_EXPERIMENTS:
            return False
        client = probe.at(layout.agents[0])
        await client.request("PUT", "/v1/config", json=AGREEMENT)
        await client.request("PUT", "/v1/mesh/chaos/cluster", json={"Enabled": True})
        return True

    # The demo works without it, so there is no time limit: its end ends this wait.
    await probe.until("the agreement to experiments", agreed, math.inf)
