"""Faults of processes: killed, paused, restarted. They need no capability of the machine.

The proof of a kill is a process that ran, then had ended, and another process after the healing.
The proof of a pause is the state "T" (proc_pid_stat(5)) at its beginning and at its end.
"""

import asyncio
import signal
from abc import abstractmethod
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, ClassVar, Final

from jepsen_like.environment.api import Environment, Host
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import Evidence, Fault

_STATE_S_MAX: Final = 2.0
_POLL_S: Final = 0.01
_STOPPED: Final = frozenset({"T", "t"})
_ROLLING_S_MAX: Final = 45.0  #: for all servers, with waiting; below `schedule.INJECT_S_MAX`
_LOOK_S: Final = 1.0


class Killing(Fault):
    """Some processes are killed at once; healing starts them again."""

    hold_s: ClassVar[tuple[float, float]] = (1.0, 4.0)

    def __init__(self) -> None:
        self._killed: dict[str, int] = {}
        self._gone: list[str] = []

    @abstractmethod
    async def victims(self, environment: Environment, rng: Random) -> Sequence[Host]:
        """Return the processes to kill."""

    def members(self, environment: Environment) -> Sequence[Host]:
        """Return all processes that must run after the healing."""
        return environment.servers

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Send SIGKILL to all victims before waiting for any."""
        victims = await self.victims(environment, rng)
        self._killed = {host.name: pid for host in victims if (pid := host.pid) is not None}
        for host in victims:
            host.send(signal.SIGKILL)
        await asyncio.gather(*(host.kill() for host in victims))
        self._gone = [host.name for host in victims if host.state() == "-"]
        return {"killed": self._killed}

    async def heal(self, environment: Environment) -> Evidence:
        """Start every member that does not run."""
        for host in self.members(environment):
            await host.start()
        killed, self._killed = self._killed, {}
        gone, self._gone = self._gone, []
        again = {name: environment.host(name).pid for name in killed}
        acted = bool(killed) and all(
            name in gone and again[name] not in {None, pid} for name, pid in killed.items()
        )
        return Evidence(acted=acted, facts={"killed": killed, "gone": gone, "again": again})


class KillOne(Killing):
    """Any server is killed (SIGKILL)."""

    name = "kill-one"

    async def victims(self, environment: Environment, rng: Random) -> Sequence[Host]:
        """Return a running server."""
        running = _running(environment)
        return [rng.choice(running)] if running else []


class KillLeader(Killing):
    """The leader is killed (SIGKILL)."""

    name = "kill-leader"

    async def victims(self, environment: Environment, rng: Random) -> Sequence[Host]:
        """Return the leader; no server without one."""
        del rng
        leader = await environment.leader()
        return [] if leader is None else [leader]


class KillMajority(Killing):
    """A majority of the servers is killed (SIGKILL), with or without the leader."""

    name = "kill-majority"

    async def victims(self, environment: Environment, rng: Random) -> Sequence[Host]:
        """Return a smallest majority."""
        return rng.sample(environment.servers, len(environment.servers) // 2 + 1)


class KillAll(Killing):
    """All servers are killed (SIGKILL) at once."""

    name = "kill-all"

    async def victims(self, environment: Environment, rng: Random) -> Sequence[Host]:
        """Return all servers."""
        del rng
        return environment.servers


class Pausing(Fault):
    """A process is paused (SIGSTOP): it keeps its connections and does nothing."""

    def __init__(self) -> None:
        self._paused: str | None = None
        self._began: str = "-"

    @abstractmethod
    async def victim(self, environment: Environment, rng: Random) -> Host | None:
        """Return the process to pause; None if there is none."""

    def members(self, environment: Environment) -> Sequence[Host]:
        """Return all processes that must run after the healing."""
        return environment.servers

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Pause the process and wait until the kernel reports that it has stopped."""
        host = await self.victim(environment, rng)
        self._paused = None if host is None else host.name
        if host is None:
            return {"paused": None}
        host.send(signal.SIGSTOP)
        self._began = await _stopped(host)
        return {"paused": host.name, "pid": host.pid, "state": self._began}

    async def heal(self, environment: Environment) -> Evidence:
        """Resume all members; start those that have ended meanwhile."""
        paused, self._paused = self._paused, None
        facts: dict[str, Any] = {"paused": paused}
        if paused is not None:
            others = await environment.leader(_LOOK_S)
            facts |= {
                "state_at_begin": self._began,
                "state_at_end": environment.host(paused).state(),
                "leader_meanwhile": None if others is None else others.name,
            }
        for host in self.members(environment):
            host.send(signal.SIGCONT)
            await host.start()
        acted = {facts.get("state_at_begin"), facts.get("state_at_end")} <= _STOPPED
        return Evidence(acted=acted, facts=facts)


class PauseLeader(Pausing):
    """The leader is paused (SIGSTOP)."""

    name = "pause-leader"

    async def victim(self, environment: Environment, rng: Random) -> Host | None:
        """Return the leader; None without one."""
        del rng
        return await environment.leader()


class PauseOne(Pausing):
    """Any server is paused (SIGSTOP)."""

    name = "pause-one"

    async def victim(self, environment: Environment, rng: Random) -> Host | None:
        """Return a running server."""
        running = _running(environment)
        return rng.choice(running) if running else None


class RollingRestart(Fault):
    """The servers are restarted one after the other (SIGTERM), as for an upgrade."""

    name = "rolling-restart"
    hold_s = (0.5, 1.5)

    def __init__(self) -> None:
        self._before: dict[str, int] = {}
        self._codes: dict[str, int] = {}

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Restart each server when the one before responds and knows a leader, or after its time
        limit.
        """
        self._before, self._codes = {}, {}
        limit_s = _ROLLING_S_MAX / len(environment.servers)
        for host in rng.sample(environment.servers, len(environment.servers)):
            if (pid := host.pid) is not None:
                self._before[host.name] = pid
            self._codes[host.name] = await host.stop()
            await host.start()
            await operators.until(partial(operators.answers, environment, host), limit_s)
        return {"order": list(self._codes)}

    async def heal(self, environment: Environment) -> Evidence:
        """Start servers that an interrupted injection left stopped. Proof: new process ids, exit
        codes 0.
        """
        for host in environment.servers:
            await host.start()
        before, self._before = self._before, {}
        after = {name: environment.host(name).pid for name in before}
        moved = all(after[name] not in {None, pid} for name, pid in before.items())
        facts = {"before": before, "after": after, "exit_codes": self._codes}
        whole = len(before) == len(environment.servers)
        return Evidence(acted=moved and whole and not any(self._codes.values()), facts=facts)


FAULTS: Final[tuple[type[Fault], ...]] = (
    KillOne,
    KillLeader,
    KillMajority,
    KillAll,
    PauseLeader,
    PauseOne,
    RollingRestart,
)


def _running(environment: Environment) -> list[Host]:
    return [host for host in environment.servers if host.pid is not None]


async def _stopped(host: Host) -> str:
    """Wait until a process is paused; return its state, which is another one after
    `_STATE_S_MAX`.
    """
    loop = asyncio.get_running_loop()
    end_s = loop.time() + _STATE_S_MAX
    while True:
        state = host.state()
        if state in _STOPPED or loop.time() > end_s:
            return state
        await asyncio.sleep(_POLL_S)
