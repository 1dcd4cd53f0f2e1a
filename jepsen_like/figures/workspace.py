"""Cluster for a figure, with constant writes, and checks that all servers are healthy."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any, Final

import msgspec

from jepsen_like.client import NoResponse, NotSent
from jepsen_like.environment.api import Host
from jepsen_like.environment.build import LocalEnvironment, Settings, build
from jepsen_like.figures.writers import Writers
from jepsen_like.http import Endpoint, HttpClient
from jepsen_like.nemeses import operators

SERVERS: Final = 3
WHOLE_S_MAX: Final = 90.0


class MeasurementFailed(Exception):
    """The measurement could not continue; the text has the missing condition."""


async def until(
    condition: Callable[[], Awaitable[bool]], otherwise: str, timeout_s: float, poll_s: float = 0.02
) -> None:
    """Poll a condition until it holds.

    Raises:
        MeasurementFailed: It does not hold in time; the text is `otherwise` and the time limit.
    """
    if not await operators.until(condition, timeout_s, poll_s):
        raise MeasurementFailed(f"{otherwise} within {timeout_s:g} s")


class Workspace(msgspec.Struct, frozen=True):
    """Folders and settings of a measurement.

    Attributes:
        logs: Folder for the logs of the processes.
        scratch: Folder for data; it is removed afterwards.
        quick: Use fewer and smaller rounds.
        seed: Random seed.
        say: Prints a line about the progress.
    """

    logs: Path
    scratch: Path
    quick: bool
    seed: int
    say: Callable[[str], None]


def settings_file(workspace: Workspace, name: str, text: str) -> tuple[str, str]:
    """Write a TOML file for servers; return the flags that name it."""
    path = workspace.scratch / f"{name}.toml"
    path.write_text(text, encoding="utf-8")
    return ("--config", str(path))


class Cluster:
    """Running servers, with clients that write constantly.

    Args:
        environment: The servers.
        client: Sends requests to the servers.
        writers: Clients that write while the cluster is running.
        rng: Random generator for the figure.
    """

    def __init__(
        self, environment: LocalEnvironment, client: HttpClient, writers: Writers, rng: Random
    ) -> None:
        self.environment = environment
        self.client = client
        self.writers = writers
        self.rng = rng

    def now_s(self) -> float:
        """Return the monotonic time, on the clock of `Ack`."""
        return asyncio.get_running_loop().time()

    async def leader(self) -> Host:
        """Return the leader.

        Raises:
            MeasurementFailed: There is no leader.
        """
        leader = await self.environment.leader(timeout_s=30.0)
        if leader is None:
            raise MeasurementFailed("no server leads after 30 s")
        return leader

    async def whole(self) -> None:
        """Wait until the leader reports all servers as healthy: recently heard from, and not
        behind.

        Raises:
            MeasurementFailed: It does not in time.
        """
        await until(self._is_whole, "the leader does not call all servers healthy", WHOLE_S_MAX)

    async def _is_whole(self) -> bool:
        """Return whether there is a leader that sees all servers healthy."""
        leader = await self.environment.leader(timeout_s=1.0)
        if leader is None:
            return False
        health: Any = await self.environment.ask(leader, "/v1/operator/autopilot/health")
        if not isinstance(health, dict) or not health.get("Healthy"):
            return False
        return len(health.get("Servers", ())) == len(self.environment.servers)

    async def metrics(self, host: Host) -> dict[str, float]:
        """Return the metrics of a server that have no labels; {} without a response."""
        try:
            answer = await self.client.request(
                host.name, "GET", "/v1/agent/metrics", params={"format": "prometheus"}
            )
        except NotSent, NoResponse:
            return {}
        text = answer.body.decode("utf-8", "replace")
        pairs = (line.split() for line in text.splitlines() if not line.startswith("#"))
        return {pair[0]: float(pair[1]) for pair in pairs if len(pair) == 2}

    async def check_round(self, name: str) -> tuple[str, ...]:
        """Return the acknowledged writes of a round that a linearizable read misses."""
        return tuple(await self.writers.missing(name))


@contextlib.asynccontextmanager
async def running_cluster(
    workspace: Workspace,
    name: str,
    *,
    workers: int = 8,
    pause_s: float = 0.03,
    body_bytes: int = 20,
    **more: Any,
) -> AsyncIterator[Cluster]:
    """Build a cluster with constant writes until the end of the block.

    Args:
        workspace: Folders and settings.
        name: Name of the folder for the logs.
        workers: Number of clients.
        pause_s: Mean pause of a client between two writes, in seconds.
        body_bytes: Size of a value.
        more: Other settings of the environment.

    Raises:
        MeasurementFailed: The cluster did not start.
    """
    rng = Random(workspace.seed)
    settings = Settings(logs=workspace.logs / name, servers=SERVERS, seed=workspace.seed, **more)
    async with build(settings) as environment:
        endpoints = {n: Endpoint(address) for n, address in environment.addresses.items()}
        async with HttpClient(endpoints) as client, asyncio.TaskGroup() as tasks:
            names = [host.name for host in environment.servers]
            writers = Writers(
                client, names, rng, workers=workers, pause_s=pause_s, body_bytes=body_bytes
            )
            tasks.create_task(writers.run())
            try:
                yield Cluster(environment, client, writers, rng)
            finally:
                writers.stop()
