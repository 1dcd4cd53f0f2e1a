"""Measures how soon calls follow a change of configuration or instances."""

import asyncio
import contextlib
import itertools
import os
import time
from collections.abc import AsyncIterator, Awaitable

import aiohttp
import msgspec

from bench.children import Responder, generate, responder
from bench.cluster import cluster
from bench.failure import BenchFailure
from bench.generator.jobs import Job, Tally
from bench.measurement import RunSettings
from bench.mesh import Mesh
from bench.report import Goal, Row
from bench.targets import HOST, Target
from raftreg.errors import ConfigurationError
from raftreg_cli.envoy.binary import find_envoy

SERVICE = "api"
CHANGES = 20
DEATHS = 5
#: Number of open calls when an instance is killed.
CONNECTIONS = 16
#: Length of the load; the instance is killed in the middle.
LOAD_S = 2.0
#: Time limit for a change; longer than a breaker stays open.
RIGHT_S_MAX = 90.0
_PAUSE_S = 0.001
#: Versions of the service; each is a subset with one instance at first.
_VERSIONS = ("v1", "v2")


class _Death(msgspec.Struct, frozen=True):
    """Effect of an instance's death on its callers."""

    at_s: float
    tally: Tally

    @property
    def errors(self) -> int:
        """Number of failed calls."""
        return sum(self.tally.failures.values())

    @property
    def felt_ms(self) -> float:
        """Milliseconds until the last failed call; 0 without failures."""
        return max(0.0, self.tally.failed_last_s - self.at_s) * 1000


async def run(settings: RunSettings) -> list[Row]:
    """Change a split, add instances and kill them, while a sidecar is called."""
    load_average = os.getloadavg()[0]
    settings.say("starting three servers, an agent and a sidecar")
    added_ms, deaths = [], []
    async with _service(settings) as service:
        moved_ms = await _moved_ms(settings, service)
        for number in range(1 if settings.quick else DEATHS):
            settings.say(f"adding an instance and killing it, {number + 1}")
            async with responder(HOST, f"added-{number}") as one:
                added_ms.append(await service.add(one, f"added-{number}"))
                deaths.append(await service.kill(one))
                await service.forget(f"added-{number}")
    refused = f"{service.refused} calls failed meanwhile" if service.refused else ""
    rows = [
        Row(
            name="split written to the first response of the other version",
            unit="ms",
            samples=moved_ms,
            goal=Goal(100),
            note=refused,
        ),
        Row(name="instance registered to its first response", unit="ms", samples=added_ms),
        *_felt(deaths),
        *await _through_envoy(settings),
    ]
    return [row.under(load_average, None) for row in rows]


async def _moved_ms(settings: RunSettings, service: _Service) -> list[float]:
    """Change a split back and forth; return the milliseconds until each change takes effect."""
    settings.say("moving a split")
    versions = itertools.cycle(reversed(_VERSIONS))
    return [
        await service.move(version)
        for version in itertools.islice(versions, 4 if settings.quick else CHANGES)
    ]


async def _through_envoy(settings: RunSettings) -> list[Row]:
    """Measure the same with Envoy as the sidecar, if it is installed."""
    try:
        find_envoy()
    except ConfigurationError:
        settings.say("Envoy is not installed here, so it is left out")
        return []
    settings.say("starting the same with Envoy")
    async with _service(settings, "envoy") as service:
        moved_ms = await _moved_ms(settings, service)
    return [
        Row(
            name="split written to the first response of the other version, Envoy as the sidecar",
            unit="ms",
            samples=moved_ms,
            goal=Goal(1000),
            note=f"{service.refused} calls failed meanwhile" if service.refused else "",
        )
    ]


def _felt(deaths: list[_Death]) -> list[Row]:
    """Return the rows about killing one of two instances."""
    what = f"one of two instances killed with -9 under {CONNECTIONS} callers"
    slowest = max(death.tally.max_ms for death in deaths)
    answers = sum(death.tally.answers for death in deaths)
    return [
        Row(
            name=f"{what}: calls that failed",
            unit="calls",
            samples=[float(death.errors) for death in deaths],
            goal=Goal(0.0, worst=0.0),
            note=f"{answers:,} answers, the slowest after {slowest:.0f} ms",
        ),
        Row(
            name=f"{what}: to the last call that failed",
            unit="ms",
            samples=[death.felt_ms for death in deaths],
        ),
    ]


class _Service:
    """A service with two subsets, one per version, and the sidecar of its caller.

    Args:
        mesh: The mesh at their agent.
        target: Upstream port of the sidecar.
        session: Sends the calls.

    Attributes:
        refused: Number of failed calls while waiting for a response.
    """

    def __init__(self, mesh: Mesh, target: Target, session: aiohttp.ClientSession) -> None:
        self._mesh = mesh
        self._front = target
        self._session = session
        self.refused = 0

    async def move(self, version: str) -> float:
        """Send all calls to a version; return the milliseconds until a call reaches it."""
        return await self._answered(version, split(self._mesh, version))

    async def add(self, one: Responder, name: str) -> float:
        """Register an instance of the first version; return the milliseconds until it responds to a
        call.
        """
        return await self._answered(name, instance(self._mesh, one, name, _VERSIONS[0]))

    async def forget(self, name: str) -> None:
        """Deregister an instance."""
        await self._mesh.put(f"/v1/agent/service/deregister/{name}", {})

    async def kill(self, one: Responder) -> _Death:
        """Kill an instance while the service is under load."""
        job = Job(
            kind="path",
            path="/",
            address=self._front.address,
            connections=CONNECTIONS,
            seconds=LOAD_S,
        )

        async def later() -> float:
            await asyncio.sleep(job.warmup_s + LOAD_S / 2)
            at_s = time.perf_counter()
            await one.kill()
            return at_s

        tally, at_s = await asyncio.gather(generate(job, Tally), later())
        return _Death(at_s, tally)

    async def _answered(self, text: str, change: Awaitable[None]) -> float:
        """Return the milliseconds from the begin of a change to the first response with a text."""
        began_s = time.perf_counter()
        _, at_s = await asyncio.gather(change, self._first(text))
        return (at_s - began_s) * 1000

    async def _first(self, text: str) -> float:
        """Call until a response has a text; return its time.

        Raises:
            BenchFailure: There is none within `RIGHT_S_MAX`.
        """
        deadline_s = time.perf_counter() + RIGHT_S_MAX
        while time.perf_counter() < deadline_s:
            async with self._session.get(f"http://{self._front.address}/") as answer:
                found = await answer.text()
            self.refused += answer.status != 200
            if found == text:
                return time.perf_counter()
            await asyncio.sleep(_PAUSE_S)
        raise BenchFailure(f"no answer came from {text} in {RIGHT_S_MAX:.0f} s")


@contextlib.asynccontextmanager
async def _service(settings: RunSettings, sidecar: str = "proxy") -> AsyncIterator[_Service]:
    """Run a service in two versions, and a sidecar that calls it.

    All calls go to the first version.
    """
    async with contextlib.AsyncExitStack() as stack:
        servers = await stack.enter_async_context(cluster(settings.directory, agents=1))
        agent = servers.layout.agents[0].http
        mesh = Mesh(agent, servers.layout.directory / "logs", servers.session)
        for version in _VERSIONS:
            one = await stack.enter_async_context(responder(HOST, version))
            await instance(mesh, one, version, version)
        await mesh.speak_http(SERVICE)
        subsets = {each: {"Filter": f"Service.Meta.version == {each}"} for each in _VERSIONS}
        await mesh.put(
            "/v1/config", {"Kind": "service-resolver", "Name": SERVICE, "Subsets": subsets}
        )
        await split(mesh, _VERSIONS[0])
        target = await stack.enter_async_context(mesh.caller("web", SERVICE, command=sidecar))
        yield _Service(mesh, target, servers.session)


async def instance(mesh: Mesh, one: Responder, name: str, version: str) -> None:
    """Register an instance with a check that detects its end."""
    check = {"TCP": one.http, "Interval": "1s", "Timeout": "1s", "Status": "passing"}
    await mesh.register(SERVICE, one.http, name, Meta={"version": version}, Check=check)


async def split(mesh: Mesh, version: str) -> None:
    """Send all calls to a version."""
    legs = [{"Weight": 100, "ServiceSubset": version}]
    await mesh.put("/v1/config", {"Kind": "service-splitter", "Name": SERVICE, "Splits": legs})
