"""Faults of the parts of a service: instances, sidecars, and the agents of their hosts.

The proofs are those of `jepsen_like.nemeses.process`. The history has the affected programs in
`only`: all others must not be affected.
"""

from collections.abc import Sequence
from random import Random
from typing import Any, ClassVar, Final

from jepsen_like.environment.api import Environment, Host
from jepsen_like.mesh import layout
from jepsen_like.nemeses.base import Fault
from jepsen_like.nemeses.process import Killing, Pausing


def named(environment: Environment, what: str) -> list[Host]:
    """Return the programs of a kind (see `jepsen_like.mesh.layout`); with "" all agents."""
    if not what:
        return environment.agents
    return [program for program in environment.programs if program.name.startswith(f"{what}@")]


class KillingOfServices(Killing):
    """A program of one kind is killed (SIGKILL).

    Class attributes:
        what: Kind of the program, as for `named`.
    """

    mesh: ClassVar[bool] = True
    what: ClassVar[str] = layout.API

    def members(self, environment: Environment) -> Sequence[Host]:
        """Return all programs of this kind."""
        return named(environment, self.what)

    async def victims(self, environment: Environment, rng: Random) -> Sequence[Host]:
        """Return a running program."""
        running = [host for host in self.members(environment) if host.pid is not None]
        return [rng.choice(running)] if running else []

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Kill the victims at once; see `Killing.inject`."""
        done = await super().inject(environment, rng)
        return {**done, "only": list(done["killed"])}


class KillInstance(KillingOfServices):
    """An instance of a service is killed (SIGKILL)."""

    name = "kill-instance"


class KillInstances(KillingOfServices):
    """All instances of a service but one are killed (SIGKILL)."""

    name = "kill-instances"

    async def victims(self, environment: Environment, rng: Random) -> Sequence[Host]:
        """Return all running instances but one."""
        running = [host for host in self.members(environment) if host.pid is not None]
        return rng.sample(running, max(len(running) - 1, 0))


class KillSidecar(KillingOfServices):
    """The sidecar of an instance is killed (SIGKILL)."""

    name = "kill-sidecar"
    what = layout.SIDECAR


class KillAgent(KillingOfServices):
    """An agent is killed (SIGKILL)."""

    name = "kill-agent"
    mesh = False
    agents = 2
    what = ""


class KillHost(KillingOfServices):
    """All processes on the host of a service are killed (SIGKILL), as by a power loss."""

    name = "kill-host"

    def members(self, environment: Environment) -> Sequence[Host]:
        """Return all agents and programs."""
        return [*environment.agents, *environment.programs]

    async def victims(self, environment: Environment, rng: Random) -> Sequence[Host]:
        """Return all processes of one host."""
        agent = rng.choice(environment.agents).name
        return [host for host in self.members(environment) if layout.host_of(host.name) == agent]


class PausingOfServices(Pausing):
    """A program of one kind is paused (SIGSTOP).

    Class attributes:
        what: Kind of the program, as for `named`.
    """

    mesh: ClassVar[bool] = True
    what: ClassVar[str] = layout.API

    def members(self, environment: Environment) -> Sequence[Host]:
        """Return all programs of this kind."""
        return named(environment, self.what)

    async def victim(self, environment: Environment, rng: Random) -> Host | None:
        """Return a running program."""
        running = [host for host in self.members(environment) if host.pid is not None]
        return rng.choice(running) if running else None

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Pause the process; see `Pausing.inject`."""
        done = await super().inject(environment, rng)
        return {**done, "only": [done["paused"]] if done["paused"] else []}


class PauseInstance(PausingOfServices):
    """An instance of a service is paused (SIGSTOP): it accepts calls and does not respond."""

    name = "pause-instance"


class PauseSidecar(PausingOfServices):
    """The sidecar of an instance is paused (SIGSTOP)."""

    name = "pause-sidecar"
    what = layout.SIDECAR


class PauseAgent(PausingOfServices):
    """An agent is paused (SIGSTOP)."""

    name = "pause-agent"
    mesh = False
    agents = 2
    what = ""


FAULTS: Final[tuple[type[Fault], ...]] = (
    KillInstance,
    KillInstances,
    KillSidecar,
    KillAgent,
    KillHost,
    PauseInstance,
    PauseSidecar,
    PauseAgent,
)
