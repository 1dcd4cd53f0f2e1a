"""Planned restarts (docs/operations/upgrades.md): a stopped host keeps its lease and its locks.

Each restarted host holds a lock by a session on its check `serfHealth`. A death of the host ends
that session, however short it is. The proof is the exit code 0, and a new process that answers.
A host that lost its lock after an absence of more than `RESTART_LEASE_S` proves nothing.
"""

import asyncio
import signal
from functools import partial
from random import Random
from typing import Any, ClassVar, Final

from jepsen_like.checkers.liveness import MARGIN_S
from jepsen_like.environment.api import Environment, Host
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import VIOLATION, Evidence, Fault

RESTART_LEASE_S: Final = 30.0  #: the default of `restart_lease_s`, which the harness leaves alone
_LOCKS: Final = "/v1/kv/planned-restart/"


class PlannedRestart(Fault):
    """An agent and a server, often the leader, get SIGUSR2, and are away for more than a lease."""

    name = "planned-restart"
    hold_s = (0.0, 2.0)
    calm_s: ClassVar[tuple[float, float]] = (1.0, 2.0)
    agents = 2

    def __init__(self) -> None:
        #: The session that holds the lock of each restarted host, by name.
        self._sessions: dict[str, str] = {}
        self._codes: dict[str, int] = {}
        self._signalled_s = 0.0

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Give both hosts a lock, end their processes, and wait until a lease would have ended."""
        leader = await environment.leader() if rng.random() < 0.5 else None
        agent, server = rng.choice(environment.agents), leader or rng.choice(environment.servers)
        hosts = (agent, server)
        for host in hosts:
            if not await operators.until(partial(self._lock, environment, host)):
                return {"skipped": f"{host.name} got no lock"}
        self._signalled_s = asyncio.get_running_loop().time()
        for host in hosts:
            host.send(signal.SIGUSR2)
        for host in hosts:
            await operators.ended(host, operators.TIMEOUT_S)
            self._codes[host.name] = await host.stop()
        await asyncio.sleep(MARGIN_S)
        # The output of `serfHealth` changes, which the liveness checker can't tell from a death.
        return {"restarted": agent.name, "server": server.name}

    async def heal(self, environment: Environment) -> Evidence:
        """Start the processes, and see through each whether its host still holds its lock."""
        sessions, codes, self._sessions, self._codes = self._sessions, self._codes, {}, {}
        for name in codes:
            await environment.host(name).start()
        held: dict[str, bool] = {}
        away_s: dict[str, float] = {}

        async def read(name: str) -> bool:
            path = f"{_LOCKS}{sessions[name]}?consistent"
            if isinstance(rows := await environment.ask(environment.host(name), path), list):
                held[name] = rows[0].get("Session") == sessions[name]
                away_s[name] = round(asyncio.get_running_loop().time() - self._signalled_s, 2)
            return name in held

        await asyncio.gather(*(operators.until(partial(read, name)) for name in codes))
        for name, session in sessions.items():
            await environment.ask(environment.host(name), f"/v1/session/destroy/{session}", "PUT")
        return evidence_of(codes, held, away_s)

    async def _lock(self, environment: Environment, host: Host) -> bool:
        """Try to acquire a new lock with a session on a host; return whether it did."""
        if host.name not in self._sessions:
            body = {"Node": host.name, "LockDelay": "0s"}
            created = await environment.ask(host, "/v1/session/create", "PUT", body)
            if not (isinstance(created, dict) and "ID" in created):
                return False
            self._sessions[host.name] = created["ID"]
        session = self._sessions[host.name]
        return await environment.ask(host, f"{_LOCKS}{session}?acquire={session}", "PUT") is True


def evidence_of(codes: dict[str, int], held: dict[str, bool], away_s: dict[str, float]) -> Evidence:
    """Judge the restart of some hosts. Each argument is keyed by their names.

    Args:
        codes: Exit code of the former process.
        held: Whether the lock is still held; missing if the new process never answered.
        away_s: Time from the signal to that answer.
    """
    facts: dict[str, Any] = {"exit_codes": codes, "holds_lock": held, "away_s": away_s}
    judged = {name for name, holds in held.items() if holds or away_s[name] < RESTART_LEASE_S}
    if lost := sorted(name for name in judged if not held[name]):
        facts[VIOLATION] = f"a planned restart ended the lock of {' and '.join(lost)}"
    acted = bool(codes) and judged == codes.keys() and not any(codes.values())
    return Evidence(acted=acted, facts=facts)


FAULTS: tuple[type[Fault], ...] = (PlannedRestart,)
