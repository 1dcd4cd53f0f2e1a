"""The history of services: any server answers, the leader keeps it in memory.

The calls come with the reports of proxies (`raftreg.server.mesh.call_records`). The health is read
from the catalog, and computed again only for services that have changed.
"""

import asyncio
from typing import Final

import msgspec

from raftreg.durations import timestamp
from raftreg.errors import NoLeader
from raftreg.http.reads.rendered import RenderedCache
from raftreg.http.reads.service_summaries import Selection, Summaries, topics
from raftreg.mesh.stats.history import STEP_S, HealthHistory, HistoryJson, points, step_of
from raftreg.runtime import slices
from raftreg.runtime.clock import Clock
from raftreg.runtime.steps import Steps
from raftreg.server.cluster.leader_channel import LeaderChannel, LeaderRequest, Refusable
from raftreg.server.cluster.leadership import Leadership
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh.call_records import CallRecords

#: A change of health that is undone within this time may be missed.
SAMPLE_S: Final = 3.0


class _Request(msgspec.Struct, frozen=True):
    service: str


_HISTORY: Final = LeaderRequest(b"history\n", _Request, Refusable)


class _Watch:
    """The health of all services during one term of this server.

    Attributes:
        history: None before the first sample.
        index: Index of the catalog at the last sample.
        noted: Healthy and all instances then, by service.
    """

    def __init__(self, rendered: RenderedCache) -> None:
        self.summaries = Summaries(Selection((), (), None, sidecars=True), rendered)
        self.history: HealthHistory | None = None
        self.index = -1
        self.noted: dict[str, tuple[int, int]] = {}


class ServiceHistory:
    """Sends queries to the leader, and watches the health of services while this server leads.

    Args:
        leadership: Reports whether this server leads.
        leader: Sends the requests.
        machine: Holds the catalog.
        records: Holds the calls.
        clock: Source of time.
        rendered: Tells when the whole state was replaced.
    """

    def __init__(
        self,
        leadership: Leadership,
        leader: LeaderChannel,
        machine: RegistryMachine,
        records: CallRecords,
        clock: Clock,
        rendered: RenderedCache,
    ) -> None:
        self._leadership = leadership
        self._leader = leader
        self._machine = machine
        self._records = records
        self._clock = clock
        self._rendered = rendered
        self._watch: _Watch | None = None
        leadership.on_change(self._term_changed)
        leader.handle(_HISTORY, lambda request: Refusable.of(self._handle(request.service)))

    def _term_changed(self) -> None:
        self._watch = None if self._leadership.term is None else _Watch(self._rendered)

    async def of(self, service: str) -> HistoryJson:
        """Return the history of a service.

        Raises:
            RaftregError: No leader answered.
        """
        body = (await self._leader.send(_HISTORY, _Request(service))).unwrap()
        return msgspec.json.decode(body, type=HistoryJson)

    async def _handle(self, service: str) -> bytes:
        watch, now_s = self._watch, self._clock.monotonic()
        if watch is None:
            raise NoLeader
        offset_s = self._clock.wall() - now_s
        history = HealthHistory(now_s) if watch.history is None else watch.history
        health = history.series(service, now_s)
        calls = await self._records.history(service, now_s)
        found = points(calls, health, now_s, lambda at_s: timestamp(round(at_s + offset_s) * 1000))
        return msgspec.json.encode(HistoryJson(Service=service, StepSeconds=STEP_S, Points=found))

    async def run(self, _term: int) -> None:
        """Take a sample every `SAMPLE_S`, until cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_S)
            await self.sample()

    async def sample(self) -> None:
        """Note the health of the services that have changed, if this server leads."""
        watch, index = self._watch, self._machine.state.catalog.last_change(topics())
        if watch is not None and watch.index != index:
            await slices.finish(self._note_changes(watch))
            watch.index = index
        if watch is not None and watch.history is not None:
            watch.history.sweep(step_of(self._clock.monotonic()))

    def _note_changes(self, watch: _Watch) -> Steps[None]:
        now_s = self._clock.monotonic()
        history = HealthHistory(now_s) if watch.history is None else watch.history
        present = dict.fromkeys(watch.noted, (0, 0))
        for row in watch.summaries.find(self._machine.state.catalog):
            if row is not None:
                healthy = row["Passing"] + row["Warning"]
                present[row["Name"]] = healthy, healthy + row["Critical"]
            yield
        for name, numbers in present.items():
            if watch.noted.get(name) != numbers:
                history.note(name, *numbers, now_s)
                yield
        watch.noted = {name: numbers for name, numbers in present.items() if any(numbers)}
        watch.history = history
