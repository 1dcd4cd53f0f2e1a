"""The copy of another datacenter's catalog, which a server keeps outside Raft.

A beat may have waited in a slow link, so beats don't count for the age. The age counts from the
moment at which this server sent the last poll whose index the copy has reached.
"""

import asyncio
import math
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Annotated, Final

import msgspec
import structlog

from raftreg.client import RegistryClient
from raftreg.client.options import ParamValue
from raftreg.config import ServerSettings
from raftreg.core.changes import ALL, Topic
from raftreg.core.datacenters.catalog import RemoteCatalog
from raftreg.core.datacenters.directory import DOWN_S, is_granted
from raftreg.core.datacenters.records import Index
from raftreg.core.datacenters.rows import CallTerms
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import BadAnswer, RaftregError, TooLarge
from raftreg.http.reads.watch import WatchHub
from raftreg.remote.view.catalog_view import CatalogView, Frame
from raftreg.runtime.clock import Clock
from raftreg.runtime.slices import SLICE_S, finish
from raftreg.server.datacenters.protocol import FEED_PATH, reason_of

#: Published when the copy gets younger.
CONFIRMED: Final[Topic] = ("confirmed", "")
#: After a refusal the next copy is requested a second later. The pause doubles up to this time.
PAUSE_S_MAX: Final = 60.0
_POLLS_KEPT_MAX: Final = 256

_log = structlog.get_logger(__name__)


class _Frame(msgspec.Struct):
    """The fields of a `Frame` that are read. Others are skipped without being decoded."""

    kind: str
    index: Index = 0
    epoch: Annotated[str, msgspec.Meta(max_length=64)] = ""
    deltas: msgspec.Raw = msgspec.Raw(b"\x90")
    leader: bool = True
    last_contact_ms: int | None = None


_decode = MsgpackDecoder[_Frame](_Frame).decode


class CatalogCopy(CatalogView):
    """A view that takes only catalog rows, and checks them.

    Args:
        name: Name of the other datacenter.
        client: Client for its servers.
        params: Returns the query of all requests to them.
        settings: Has the limits.
        clock: Source of time.
        rng: Source of jitter.

    Attributes:
        problem: Why the last stream has ended; "" while one feeds the copy.
        granted: The services that the sidecars here may call; None while that is unknown.
        terms_total: Number of changes of `terms_of`.
    """

    catalog: RemoteCatalog
    _new_catalog = RemoteCatalog
    _path = FEED_PATH

    def __init__(
        self,
        name: str,
        client: RegistryClient,
        params: Callable[[], dict[str, ParamValue]],
        settings: ServerSettings,
        clock: Clock,
        rng: Random,
    ) -> None:
        super().__init__(client, clock, rng, WatchHub(settings.http.watchers_max))
        self.name = name
        self.problem = ""
        self.granted: tuple[str, ...] | None = None
        self.terms_total = 0
        self._serving: Mapping[str, str] = {}
        self._params = params
        self._bytes_max = settings.datacenter_copy_bytes_max
        #: Time of the last poll that has returned each epoch and index.
        self._polls: dict[tuple[str, int], float] = {}
        self._opened_s = self._worked_s = self._pause_s = 0.0
        self._was_down = True

    @property
    def is_down(self) -> bool:
        """True without content, or if that is `DOWN_S` old."""
        return self.known_age_s >= DOWN_S

    @property
    def fresh_at_s(self) -> float:
        """The copy has all changes from before this monotonic time."""
        return -math.inf if self._fresh_at_s is None else self._fresh_at_s

    def polled(self, asked_s: float, epoch: str, index: int) -> None:
        """Record the position that a poll has returned."""
        if len(self._polls) >= _POLLS_KEPT_MAX:
            self._polls = dict(list(self._polls.items())[1::2])
        self._polls[epoch, index] = asked_s
        self.look()

    def take_terms(self, granted: tuple[str, ...] | None, serving: Mapping[str, str]) -> None:
        """Record `services` and `serving` of a poll, and publish a change."""
        if (granted, serving) != (self.granted, self._serving):
            self.granted, self._serving = granted, serving
            self.terms_total += 1
            self.hub.publish([ALL])

    def terms_of(self, service: str) -> CallTerms:
        """Return the terms of a service, whose name is in lower case."""
        may_call = self.granted is None or is_granted(self.granted, service)
        return CallTerms(may_call, self._serving.get(service, ""))

    def look(self) -> None:
        """Update the age by the polls, and publish a change of it or of `is_down`."""
        for epoch, index in list(self._polls):
            if epoch == self.epoch and index <= self.catalog.index and self.is_complete:
                self._fresh_at_s = max(self.fresh_at_s, self._polls.pop((epoch, index)))
                self.hub.publish([CONFIRMED])
        if self.is_down != self._was_down:
            self._was_down = not self._was_down
            _log.info("datacenter_down" if self._was_down else "datacenter_up", remote=self.name)
            self.hub.publish([ALL])

    @property
    def _is_in_large_fleet(self) -> bool:
        return False

    def _query(self) -> dict[str, ParamValue]:
        return self._params()

    async def _follow(self) -> None:
        self._opened_s = self._clock.monotonic()
        try:
            await super()._follow()
        except (BadAnswer, TooLarge) as error:
            self.problem = f"its catalog was refused: {reason_of(error)}"
            _log.warning("datacenter_copy_refused", remote=self.name, reason=reason_of(error))
            self._building, self.is_complete = None, False
            self._pause_s = min(2 * self._pause_s or 1, PAUSE_S_MAX)
            await asyncio.sleep(self._pause_s)
        except RaftregError as error:
            self.problem = reason_of(error)
            raise

    async def _receive(self, data: bytes, address: str) -> Frame:
        """Apply a frame. Pauses leave half of the time to local work, however many arrive."""
        began_s = self._clock.monotonic()
        frame = Frame(**msgspec.structs.asdict(_decode(data)), gateways=True)
        if frame.kind == "deltas":
            catalog = (self._building or self).catalog
            assert isinstance(catalog, RemoteCatalog)
            await finish(catalog.receive(frame.deltas, self.name, self._bytes_max, self._publish))
            catalog.index = max(catalog.index, frame.index)
            self.look()
        elif frame.kind in ("reset", "resume", "beat"):
            self._take(frame, address)
        self._worked_s += self._clock.monotonic() - began_s
        if self._worked_s > SLICE_S:
            await asyncio.sleep(min(self._worked_s, 0.1))
            self._worked_s = 0.0
        return frame

    def _publish(self, topics: Iterable[Topic]) -> None:
        if self._building is None:
            self.hub.publish(topics)

    def _take_age(self, frame: Frame) -> None:
        """Date a first content by its request, after which a leader has confirmed it."""
        del frame
        if self._fresh_at_s is None:
            self._fresh_at_s = self._opened_s
        self.problem, self._pause_s = "", 0.0
        self.look()
