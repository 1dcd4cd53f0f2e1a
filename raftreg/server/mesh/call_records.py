"""Statistics of the calls between services: any server takes reports, the leader keeps them.

Adding up a report takes milliseconds and planning retries tens of them, so a thread does both: the
leader's event loop, which handles leases and the log, is not blocked. The statistics are in memory:
a new leader starts without any.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final, Literal

import msgspec
import structlog

from raftreg.errors import NoLeader
from raftreg.mesh.settings import ServiceSettings
from raftreg.mesh.settings_reader import stored_settings
from raftreg.mesh.stats.call_statistics import CallStatistics, LegsListener, TrafficListener
from raftreg.mesh.stats.callers import Called
from raftreg.mesh.stats.history import Series
from raftreg.mesh.stats.report import decode_report
from raftreg.mesh.stats.traffic_json import TrafficJson
from raftreg.problems import Found
from raftreg.runtime.clock import Clock
from raftreg.server.cluster.leader_channel import LeaderChannel, LeaderRequest, Refusable
from raftreg.server.cluster.leadership import Leadership
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh.call_problems import failing_calls, rejected_calls
from raftreg.server.mesh.slow_problems import slow_instances
from raftreg.server.problems.rule import Moment

#: Jobs that wait for the thread. More are refused; agents repeat their reports.
WAITING_MAX: Final = 500
#: Limit for the size of these reports together.
WAITING_BYTES_MAX: Final = 32 * 1024 * 1024
IDLE_S: Final = 1.0
#: The thread plans retries for at most 1 / (1 + REST_SHARE) of the time.
REST_SHARE: Final = 9

_log = structlog.get_logger(__name__)


class _Request(msgspec.Struct, frozen=True):
    """A request to the leader.

    Attributes:
        kind: Kind of the request.
        text: A report, or the name of a service.
        node: Node of the agent that sent the report.
        denied: Only the traffic with denied calls.
        paths: Only the slowest paths of the service.
    """

    kind: Literal["report", "traffic", "retries", "breakers"]
    text: bytes = b""
    node: str = ""
    denied: bool = False
    paths: bool = False


_MESH: Final = LeaderRequest(b"mesh\n", _Request, Refusable)
_json: Final = msgspec.json.Encoder().encode


class CallRecords:
    """Sends reports and queries to the leader, and holds the statistics while this server leads.

    Args:
        leadership: Reports whether this server leads.
        leader: Sends the requests.
        machine: Holds the configuration entries.
        clock: Source of time.
    """

    def __init__(
        self, leadership: Leadership, leader: LeaderChannel, machine: RegistryMachine, clock: Clock
    ) -> None:
        self._leadership = leadership
        self._leader = leader
        self._machine = machine
        self._clock = clock
        self._statistics: CallStatistics | None = None
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="call records")
        self._waiting = 0
        self._waiting_bytes = 0
        self._on_legs: LegsListener | None = None
        self._on_traffic: TrafficListener | None = None
        leadership.on_change(self._term_changed)
        leader.handle(_MESH, lambda request: Refusable.of(self._handle(request)))

    def _term_changed(self) -> None:
        leads, now_s = self._leadership.term is not None, self._clock.monotonic()
        self._statistics = CallStatistics(now_s, self._on_legs, self._on_traffic) if leads else None

    def on_legs(self, listener: LegsListener) -> None:
        """Set the listener for calls to services in a rollout; see `CallStatistics`.

        The listener is called in the thread, while this server leads.
        """
        self._on_legs = listener

    def on_traffic(self, listener: TrafficListener) -> None:
        """Set the listener for each new report, likewise."""
        self._on_traffic = listener

    # -- on any server ---------------------------------------------------------------------------

    async def report(self, data: bytes, node: str) -> bytes:
        """Send an agent's report to the leader. Returns the retry plans that it asks for, as JSON.

        Args:
            data: The report.
            node: Node of the agent.

        Raises:
            InvalidRequest: The report is invalid.
            NoLeader: No leader took it.
        """
        return await self._ask(_Request("report", data, node))

    async def traffic(
        self, service: str = "", *, denied: bool = False, paths: bool = False
    ) -> bytes:
        """Return the recent traffic as JSON (`TrafficJson`).

        Args:
            service: Only calls from and to this service; "": all.
            denied: Only `Edges` with denied calls, of all services.
            paths: Only `Paths` of the service.

        Raises:
            NoLeader: No leader answered.
        """
        return await self._ask(_Request("traffic", service.encode(), denied=denied, paths=paths))

    async def breakers(self) -> bytes:
        """Return the states of breakers and bulkheads as JSON (`BreakersJson`).

        Raises:
            NoLeader: No leader answered.
        """
        return await self._ask(_Request("breakers"))

    async def retries(self, service: str) -> bytes:
        """Return the learned retry delays of a service as JSON (`LearnedJson`).

        Raises:
            NoLeader: No leader answered.
        """
        return await self._ask(_Request("retries", service.encode()))

    async def _ask(self, request: _Request) -> bytes:
        return (await self._leader.send(_MESH, request)).unwrap()

    # -- on the leader ---------------------------------------------------------------------------

    async def _handle(self, request: _Request) -> bytes:
        """Handle a request on the leader, and return the JSON for its response."""
        statistics, now_s = self._leading(), self._clock.monotonic()
        match request.kind:
            case "report":
                return await self.in_thread(
                    lambda: statistics.take(
                        decode_report(request.text), now_s, request.node
                    ).encode(),
                    len(request.text),
                )
            case "traffic" if request.denied:
                return await self.in_thread(lambda: _json(statistics.denied(now_s)))
            case "traffic" if request.paths:
                service = request.text.decode(errors="replace")
                paths = await self.in_thread(lambda: statistics.slow.paths(service, now_s))
                return _json(TrafficJson(Edges=[], Rows=[], Paths=paths))
            case "traffic":
                service = request.text.decode(errors="replace")
                return await self.in_thread(lambda: _json(statistics.traffic(now_s, service)))
            case "breakers":
                unix_s = self._clock.wall()
                return await self.in_thread(lambda: _json(statistics.breakers(now_s, unix_s)))
            case "retries":
                service = request.text.decode(errors="replace")
                settings = self._settings(service)
                return await self.in_thread(lambda: _json(statistics.retries(service, settings)))

    async def history(self, service: str, now_s: float) -> Series:
        """Return the calls to a service in the last minutes.

        Raises:
            NoLeader: This server does not lead.
        """
        statistics = self._leading()
        return await self.in_thread(lambda: statistics.history.series(service, now_s))

    def legs_age_s(self, now_s: float) -> float:
        """See `CallStatistics.legs_age_s`; 0 on a follower."""
        return 0.0 if (statistics := self._statistics) is None else statistics.legs_age_s(now_s)

    def callers(self) -> Iterator[Called]:
        """Yield the pairs of services with recent calls; none unless this server leads."""
        if self._statistics is not None:
            yield from self._statistics.callers.recent(self._clock.monotonic())

    async def instance_rates(self, service: str) -> dict[str, float]:
        """Return the present calls a second to a service, by key of the instance.

        Raises:
            NoLeader: This server does not lead.
        """
        statistics, now_s = self._leading(), self._clock.monotonic()
        rates: dict[str, float] = {}
        traffic = await self.in_thread(lambda: statistics.traffic(now_s, service))
        for row in traffic.get("Instances", []):
            rates[row["Instance"]] = rates.get(row["Instance"], 0.0) + row["PerSecond"]
        return rates

    def problems(self, moment: Moment) -> Found:
        """Yield the problems of failing and slow calls; nothing unless this server leads."""
        if self._statistics is not None:
            failing = self._statistics.failing.present(self._clock.monotonic())
            slow = self._statistics.slow.present(self._clock.monotonic())
            rejected = self._statistics.rejected.present(self._clock.monotonic())
            yield from failing_calls(failing, moment.state, moment.wall_s)
            yield from rejected_calls(rejected, moment.state)
            yield from slow_instances(slow, moment.state, moment.wall_s)

    def _leading(self) -> CallStatistics:
        if self._statistics is None:
            raise NoLeader
        return self._statistics

    async def in_thread[T](self, job: Callable[[], T], size_bytes: int = 0) -> T:
        """Run a job in the thread. Nothing else may use the statistics.

        Args:
            job: The job.
            size_bytes: Size of its input.

        Raises:
            NoLeader: Too many jobs wait, or too large ones.
        """
        if self._waiting >= WAITING_MAX or self._waiting_bytes + size_bytes > WAITING_BYTES_MAX:
            raise NoLeader("too many reports wait")
        self._waiting += 1
        self._waiting_bytes += size_bytes
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, job)
        finally:
            self._waiting -= 1
            self._waiting_bytes -= size_bytes

    def _settings(self, service: str) -> ServiceSettings:
        return stored_settings(
            self._machine.state.config,
            service,
            lambda reason: _log.info("settings_not_read", service=service, reason=reason),
        )

    async def run(self, _term: int) -> None:
        """Plan retries from the reports, until cancelled."""
        while True:
            spent_s = await self._plan_retries()
            await asyncio.sleep(IDLE_S if spent_s is None else spent_s * REST_SHARE)

    async def close(self) -> None:
        """Drop the statistics, and end their thread."""
        self._statistics = None
        self._thread.shutdown(wait=False, cancel_futures=True)

    async def _plan_retries(self) -> float | None:
        """Plan the retries of one service; return the seconds spent, None when none was due."""
        statistics, now_s = self._statistics, self._clock.monotonic()
        service = None
        if statistics is not None:
            service = await self.in_thread(lambda: statistics.due(now_s))
        if statistics is None or service is None:
            return None
        learn = self._settings(service).learn
        await self.in_thread(lambda: statistics.learn(service, learn, now_s))
        return self._clock.monotonic() - now_s
