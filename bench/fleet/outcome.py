"""Measures what an event does to a fleet."""

import re
from collections.abc import Collection, Mapping
from typing import Final

import msgspec
import psutil

from bench.fleet.fleet import WHOLE_S_MAX, Fleet
from bench.fleet.network import CLOCK
from bench.fleet.orders import DELAY_STEP_S, Order, Report

_ELECTED: Final = re.compile(rb"role_changed.*role\W+leader")
_LEASE_LOST: Final = re.compile(rb"lease_lost.*(?:host-|more_hosts\W+(\d+))")


class Outcome(msgspec.Struct, kw_only=True):
    """The result of one event.

    Attributes:
        event: Its name.
        agents: Size of the fleet.
        seconds: Its duration.
        false_deaths: Hosts that were declared dead although the event has not killed them.
        elections: Number of times that a server has become the leader.
        leader_cores, follower_cores: CPU time per second of the server that leads at the end, and
            the mean of the others.
        server_mb, server_files: Resident memory and open files at the end, of the largest server.
        simulator_cores: CPU time per second of all workers.
        simulator_lag_s: Longest delay of a worker's loop.
        figures: What else the event measures, by name.
        note: What else the event tells.
    """

    event: str
    agents: int
    seconds: float = 0.0
    false_deaths: int = 0
    elections: int = 0
    leader_cores: float = 0.0
    follower_cores: float = 0.0
    server_mb: int = 0
    server_files: int = 0
    simulator_cores: float = 0.0
    simulator_lag_s: float = 0.0
    figures: dict[str, float] = {}
    note: str = ""

    def __str__(self) -> str:
        parts = [
            f"{self.false_deaths} false deaths",
            f"{self.elections} elections",
            *(f"{name} {round(value, 2):g}" for name, value in self.figures.items()),
            f"cores {self.leader_cores:.2f} / {self.follower_cores:.2f}",
            f"{self.server_mb} MB",
            f"{self.server_files} files",
            f"simulator {self.simulator_cores:.2f} cores, {self.simulator_lag_s:.2f} s late",
            f"took {self.seconds:.0f} s",
            self.note,
        ]
        return f"{self.event}, {self.agents:,} agents: {'; '.join(filter(None, parts))}"


class Meter:
    """Measures from `begin` to `end`.

    Args:
        fleet: The fleet.
        event: Name of the event.

    Attributes:
        outcome: The result; the event adds its own figures.
        killed: Names of the hosts that the event kills.
        began_s: Monotonic time of `begin`.
    """

    def __init__(self, fleet: Fleet, event: str) -> None:
        self.outcome = Outcome(event=event, agents=fleet.shape.agents)
        self.killed: Collection[str] = ()
        self.began_s = 0.0
        self._fleet = fleet
        self._servers = fleet.servers
        self._resets = 0
        self._cpu_s: dict[str, float] = {}
        self._log_bytes: dict[str, int] = {}

    async def begin(self) -> None:
        """Begin to measure, or begin again after the preparations of an event."""
        self.began_s = CLOCK.monotonic()
        await self._fleet.order(Order("begin", since_s=self.began_s))
        self._fleet.observer.deaths.clear()
        self._resets = self._fleet.observer.resets_total
        for name, process in self._servers.processes.items():
            self._cpu_s[name] = -self._servers.cpu_s(name)
            self._log_bytes[name] = process.log.stat().st_size

    async def kill(self, names: list[str]) -> None:
        """Kill servers, and keep their CPU time."""
        for name in names:
            self._cpu_s[name] += self._servers.cpu_s(name)
        await self._servers.kill(names)

    async def end(self) -> Report:
        """Complete the outcome; return the report of the workers."""
        outcome, servers = self.outcome, self._servers
        seconds = outcome.seconds = CLOCK.monotonic() - self.began_s
        cores = {name: (s + servers.cpu_s(name)) / seconds for name, s in self._cpu_s.items()}
        report = await self._fleet.order(Order("report"))
        outcome.leader_cores = cores.pop(await servers.leader())
        outcome.follower_cores = sum(cores.values()) / len(cores)
        outcome.server_mb = max(map(servers.rss_bytes, servers.servers)) // 10**6
        pids = [process.pid for process in servers.processes.values()]
        outcome.server_files = max(psutil.Process(pid).num_fds() for pid in pids)
        outcome.simulator_cores = report.counts["cpu_s"] / seconds
        self.count_faults(report)
        return report

    def count_faults(self, report: Report) -> None:
        """Put the deaths, elections and stalls until now into the outcome."""
        outcome, servers = self.outcome, self._servers
        outcome.simulator_lag_s = report.lag_s
        logs = b"".join(map(self._log_of, servers.servers))
        outcome.elections = len(_ELECTED.findall(logs))
        outcome.false_deaths = len(self._fleet.observer.deaths.keys() - self.killed)
        if self._fleet.observer.resets_total != self._resets:  # a whole copy hides short deaths
            logged = sum(int(more or 1) for more in _LEASE_LOST.findall(logs))
            outcome.false_deaths = max(outcome.false_deaths, logged - len(self.killed))

    def _log_of(self, name: str) -> bytes:
        with self._servers.processes[name].log.open("rb") as log:
            log.seek(self._log_bytes[name])
            return log.read()


def delay_s(delays: Mapping[int, int], share: float, expected: float) -> float:
    """Return the delay of a share of the expected arrivals; `WHOLE_S_MAX` if fewer have come."""
    left = share * expected
    for step in sorted(delays):
        left -= delays[step]
        if left <= 0:
            return (step + 1) * DELAY_STEP_S
    return WHOLE_S_MAX
