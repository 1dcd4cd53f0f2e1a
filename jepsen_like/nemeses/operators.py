"""Actions of an operator on a cluster (docs/operations/servers.md); shared by the faults.

They use the servers' HTTP API and their processes. Each action is repeated until it is seen to have
worked, or until its time limit.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final
from urllib.parse import quote

from jepsen_like.environment.api import Environment, Host

TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.1
_SAID_BYTES_MAX: Final = 1 << 20
_GONE: Final = "-"


async def until(
    check: Callable[[], Awaitable[bool]], timeout_s: float = TIMEOUT_S, poll_s: float = _POLL_S
) -> bool:
    """Repeat a check until it returns True; return False after `timeout_s`."""
    try:
        async with asyncio.timeout(timeout_s):
            while not await check():  # noqa: ASYNC110  # no event exists for the state of another process
                await asyncio.sleep(poll_s)
    except TimeoutError:
        return False
    return True


async def ended(host: Host, timeout_s: float) -> bool:
    """Return whether a host's process ends by itself within a time limit."""

    async def gone() -> bool:
        return host.pid is None

    return await until(gone, timeout_s)


async def answers(environment: Environment, host: Host) -> bool:
    """Return whether a server serves requests and knows a leader."""
    return bool(await environment.ask(host, "/v1/status/leader"))


async def members(environment: Environment) -> dict[str, dict[str, Any]]:
    """Return the leader's view of each member, by name, as in autopilot's health; empty without a
    leader.
    """
    leader = await environment.leader()
    if leader is None:
        return {}
    health = await environment.ask(leader, "/v1/operator/autopilot/health?stale")
    servers = health.get("Servers", []) if isinstance(health, dict) else []
    return {str(entry["Name"]): entry for entry in servers}


async def whole(
    environment: Environment, hosts: Iterable[Host], timeout_s: float = TIMEOUT_S
) -> bool:
    """Wait until the given servers are healthy voters; return False after `timeout_s`."""
    names = [host.name for host in hosts]

    async def healthy() -> bool:
        known = await members(environment)
        return all(
            name in known and known[name]["Voter"] and known[name]["Healthy"] for name in names
        )

    return await until(healthy, timeout_s)


async def revive(environment: Environment) -> list[str]:
    """Start every server that does not run; return their names."""
    started = []
    for host in environment.servers:
        if host.pid is None:
            await host.start()
            started.append(host.name)
    return started


async def remove(environment: Environment, host: Host, timeout_s: float = TIMEOUT_S) -> bool:
    """Remove a server from the cluster; return False after `timeout_s`. Its process keeps
    running.
    """
    path = f"/v1/operator/raft/peer?id={quote(host.name)}"

    async def gone() -> bool:
        known = await members(environment)
        if known and host.name not in known:
            return True
        leader = await environment.leader()
        if leader is not None:
            await environment.ask(leader, path, "DELETE")
        return False

    return await until(gone, timeout_s)


async def empty(host: Host) -> None:
    """Kill a server and empty its disk durably, so that no data comes back after a power loss."""
    await host.kill()
    await host.wipe()
    if host.disk is not None:
        await host.disk.sync()


async def rejoin(environment: Environment, host: Host, timeout_s: float = TIMEOUT_S) -> bool:
    """Start a server with an empty disk and wait until it is a healthy voter again."""
    await host.start()
    return await whole(environment, [host], timeout_s)


def running(hosts: Sequence[Host]) -> list[Host]:
    """Return the hosts with a process that is not paused."""
    return [host for host in hosts if host.state() not in {_GONE, "T", "t"}]


def spared(environment: Environment) -> int:
    """Return how many servers can fail without loss of the majority; at least 1."""
    return max(1, (len(environment.servers) - 1) // 2)


class LogTail:
    """The lines that a host writes to its log from now on.

    Args:
        host: The host.
    """

    def __init__(self, host: Host) -> None:
        self._log = host.log
        self._from = self._log.stat().st_size if self._log.exists() else 0

    def lines(self) -> list[str]:
        """Return the lines so far, from the first megabyte."""
        if not self._log.exists():
            return []
        with self._log.open("rb") as file:
            file.seek(self._from)
            return file.read(_SAID_BYTES_MAX).decode("utf-8", "replace").splitlines()

    def about(self, *words: str) -> list[str]:
        """Return the lines that contain one of the words."""
        return [line for line in self.lines() if any(word in line for word in words)]
