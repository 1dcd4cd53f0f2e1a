"""The agent's view of the registry: a copy of the catalog, updated by a stream from a server.

It also has the configuration entries for the mesh and the tables of access control. After a break
the stream resumes by index and epoch, at another server if one fails or is silent. While no server
can be reached, the last content stays, and `age_s` grows.
"""

import asyncio
import math
from collections.abc import Callable, Hashable, Iterable
from random import Random

import msgspec
import structlog

from raftreg.client import RegistryClient
from raftreg.client.failures import lacks_permission
from raftreg.client.options import ParamValue
from raftreg.client.retry import Backoff
from raftreg.client.stream import Stream
from raftreg.core.access import feed as acl_feed
from raftreg.core.access.table import AclTable
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import ACL, ALL, Topic
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.expiry.hold import SMALL_FLEET
from raftreg.core.view.delta import CatalogDelta, decode_config, decode_deltas
from raftreg.core.view.packed_catalog import PackedCatalog
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import BadAnswer, ConnectionLost, RaftregError
from raftreg.http.reads.source_age import AGING_S, CURRENT_S
from raftreg.http.reads.watch import WatchHub
from raftreg.remote.view.packed_frames import restore_frame
from raftreg.runtime.clock import Clock
from raftreg.runtime.slices import finish_own, listed
from raftreg.runtime.steps import Steps
from raftreg.schema.servers import IDENTITY_PATH, Identity, ListedServer
from raftreg.schema.view_frames import ACL_ROWS, CAPABILITIES, acl_rows

VIEW_PATH = "/v1/internal/view"
#: Topics of which one is published with every change of the catalog.
CATALOG: tuple[Topic, ...] = (("nodes", ""), ("instances", ""), ("check-state", ""))
SILENCE_S = 3.0
OPEN_DEADLINE_S = 5.0
PROBE_S = 1.5  #: time limit of a probe: two round trips of a slow network
PROBE_EVERY_S = 1.5  #: more in a large fleet, see `PROBES_PER_S`
#: Time for a server to send the present content before a restored one is used.
RESTORED_AFTER_S = 1.0
#: A server behind this view is refused for this time, as others may be newer. If all servers stay
#: behind, the registry was restored from an older snapshot, and the view follows.
BEHIND_MAX_S = 10.0
BACKOFF = Backoff(first_s=0.05, max_s=1.0)
#: Rates of requests for streams and of probes in a large fleet,
#: if all agents of a fleet had a reason at the same time.
OPENS_PER_S = 5000
PROBES_PER_S = 1000
#: The wait before a stream is opened grows with each failure, up to this factor.
SPREAD_FACTOR_MAX = 4
#: An attempt that fails this soon has cost no server anything, so the next one follows at once.
AT_ONCE_S = 0.05
#: After frames of this size the view pauses. The pause is long enough for several turns of the
#: event loop, which a renewal needs.
SLICE_BYTES = 32 * 1024
PAUSE_S = 0.001
#: Catalog rows of a log entry above this size are applied in slices, to a copy of the catalog.
AT_ONCE_BYTES_MAX = 64 * 1024

log = structlog.get_logger(__name__)


class Frame(msgspec.Struct):
    """A frame of the stream. `kind` decides which other fields are used."""

    kind: str
    index: int = 0
    epoch: str = ""
    deltas: msgspec.Raw = msgspec.Raw(b"\x90")
    entries: msgspec.Raw = msgspec.Raw(b"\x90")
    gateways: bool = False
    leader: bool = True
    last_contact_ms: int | None = None
    servers: tuple[ListedServer, ...] = ()

    @property
    def is_old(self) -> bool:
        """True for the beat of a server that is not current."""
        return self.last_contact_ms is None or self.last_contact_ms > CURRENT_S * 1000


_frames = MsgpackDecoder[Frame](Frame)


class _Applied(Frame, kw_only=True):
    """Stands for a frame of catalog rows that a copy of the catalog has already."""

    catalog: Catalog
    topics: Iterable[Topic]


def _applied(frame: Frame, catalog: Catalog) -> Steps[_Applied]:
    """Apply the rows of a frame to a catalog that has no readers."""
    topics: dict[Topic, None] = {}
    for changed in catalog.applying((yield from listed(decode_deltas(frame.deltas)))):
        topics.update(dict.fromkeys(changed))
        yield
    return _Applied("applied", frame.index, catalog=catalog, topics=topics)


class _Content:
    """New content of the view, while it is being received.

    Args:
        head: First frame of the content.
        catalog: An empty catalog.
    """

    def __init__(self, head: Frame, catalog: Catalog) -> None:
        self.catalog = catalog
        self.config = ConfigTable()
        self.acl = AclTable()
        self.epoch = head.epoch
        self.is_complete = head.gateways


class CatalogView:
    """Copy of the catalog that follows the registry, with the configuration entries for the mesh.

    Args:
        client: Client for the servers.
        clock: Source of time.
        rng: Source of jitter.
        hub: Wakes blocking queries over the view; None: a new one.

    Attributes:
        catalog: The catalog; replaced by a new object when a server sends the whole content, or a
            large log entry.
        config: Entries of the kinds in `OF_THE_MESH`; replaced with the whole content.
        acl: Tables of access control; replaced likewise.
        hub: Wakes blocking queries when the view changes.
        ready: Set once the view has content.
        address: Server that feeds the view; "" while there is none.
        servers: The members of the cluster, as they were listed last; empty before that.
        servers_from: Server that has sent that list. Both stay when its stream ends.
        resets_total: Number of times that the whole content was replaced.
        is_complete: False if the next stream must bring the whole content: a frame was half
            applied, or the view was saved by a version before 0.5 and lacks entries.
        refusal: Why the servers refuse to feed this view, if it lacks a permission; "" otherwise.
        awaits_link: Returns whether requests wait for a first link. A failure then costs no server
            anything, so the wait after it does not grow.
    """

    _new_catalog: type[Catalog] = PackedCatalog
    _path = VIEW_PATH

    def __init__(
        self, client: RegistryClient, clock: Clock, rng: Random, hub: WatchHub | None = None
    ) -> None:
        self.catalog = self._new_catalog()
        self.config = ConfigTable()
        self.acl = AclTable()
        self.hub = hub or WatchHub()
        self.ready = asyncio.Event()
        self.address = ""
        self.servers: tuple[ListedServer, ...] = ()
        self.servers_from = ""
        self.resets_total = 0
        self.refusal = ""
        self.awaits_link: Callable[[], bool] = lambda: False
        self._on_access: list[Callable[[], None]] = []
        self._client = client
        self._clock = clock
        self._rng = rng
        self._epoch = ""
        self.is_complete = False
        #: New content until it is complete. Clients still read the old one.
        self._building: _Content | None = None
        #: The frames of one log entry, until a later frame shows that they are complete.
        self._entry: list[Frame] = []
        #: Monotonic time at which the content was last known to be current.
        self._fresh_at_s: float | None = None
        #: False while all content is from servers that have had no leader since they started. Then
        #: `age_s` counts from its arrival.
        self.is_age_known = True
        #: Monotonic time at which a server was first refused for older content; None if none is.
        self._behind_since_s: float | None = None
        #: Monotonic time from which a server that lags may be compared with another one.
        self._probe_at_s = float("-inf")
        self._lags = False
        self._leader_known = False
        self._moves = False
        self._taken_bytes = 0  # since the last pause
        #: Tables of a replaced catalog. To free all of them at once would block the event loop.
        self._replaced: list[object] = []

    def on_access(self, callback: Callable[[], None]) -> None:
        """Add a callback that runs after each change of `acl` or `refusal`."""
        self._on_access.append(callback)

    def move(self) -> None:
        """Leave the present server at its next beat, for the one that the client prefers."""
        self._moves = True

    def _access_changed(self) -> None:
        for callback in self._on_access:
            callback()

    @property
    def epoch(self) -> str:
        """Id of the history that the view's index belongs to; "" before the first content."""
        return self._epoch

    @property
    def version(self) -> Hashable:
        """A value that changes with the content."""
        return (
            self.resets_total,
            self.catalog.last_change(CATALOG),
            self.config.writes,
            self.acl.generation,
        )

    @property
    def age_s(self) -> float | None:
        """Seconds since the view was known to be current; None before the first content."""
        if self._fresh_at_s is None:
            return None
        return max(0.0, self._clock.monotonic() - self._fresh_at_s)

    @property
    def known_age_s(self) -> float:
        """Like `age_s`, but infinite if the view was never known to be current."""
        age_s = self.age_s
        return age_s if age_s is not None and self.is_age_known else math.inf

    @property
    def is_current(self) -> bool:
        """True if the view has all changes but those of the last `CURRENT_S`."""
        return self.known_age_s <= CURRENT_S

    @property
    def leader_known(self) -> bool:
        """True if the server that feeds the view knows a leader, and the view is current."""
        return self._leader_known and self.is_current

    async def run(self) -> None:
        """Follow the registry until cancelled."""
        if self.resets_total:  # a restored content is better than none
            asyncio.get_running_loop().call_later(RESTORED_AFTER_S, self.ready.set)
        failures = 0
        while True:
            spread_s = 0.0
            try:
                await self._follow()
            except RaftregError as error:
                failures = 0 if self.address else failures + 1
                factor = 1 if self.awaits_link() else min(max(failures, 1), SPREAD_FACTOR_MAX)
                spread_s = self._spread_s(OPENS_PER_S) * factor
                if self.address or failures == 1:
                    log.info("view_disconnected", server=self.address, error=error.message)
                self.address = ""
                self._building = None
                self._set_refusal(error.message if lacks_permission(error) else "")
            except Exception:
                # A frame may be half applied: the next run asks for the whole content.
                self.address, self._building, self.is_complete = "", None, False
                raise
            await asyncio.sleep(BACKOFF.delay_s(failures, self._rng) + spread_s)

    @property
    def _is_in_large_fleet(self) -> bool:
        return len(self.catalog.nodes) > SMALL_FLEET

    def _spread_s(self, per_s: int) -> float:
        """Return a random wait by which a large fleet makes `per_s` requests a second; else 0."""
        if not self._is_in_large_fleet:
            return 0.0
        return self._rng.random() * len(self.catalog.nodes) / per_s

    def _set_refusal(self, refusal: str) -> None:
        if refusal != self.refusal:
            self.refusal = refusal
            self._access_changed()

    async def _follow(self) -> None:
        """Apply the frames of one stream; return after `move`, or if its server has gone.

        Raises:
            RaftregError: The stream ends or fails.
        """
        self._moves = False
        params = self._query()
        if self._epoch and self.is_complete:
            params |= {"index": self.catalog.index, "epoch": self._epoch}
        async with self._client.stream(
            self._path,
            params=params,
            silence_s=SILENCE_S,
            deadline_s=OPEN_DEADLINE_S,
            # A large fleet waits for a slow server, and `run` spreads the next attempts.
            attempt_s=SILENCE_S if self._is_in_large_fleet else None,
            repeat_s=AT_ONCE_S if self._is_in_large_fleet else None,
        ) as stream:
            async for data in stream.frames():
                try:
                    frame = await self._receive(data, stream.address)
                except msgspec.DecodeError as error:
                    raise BadAnswer(
                        f"{stream.address}: invalid frame in the view stream: {error}"
                    ) from error
                if frame.kind == "beat":
                    if self._moves or not self._client.uses(stream.address):
                        return
                    await self._leave_if_lagging(frame, stream)
                await self._pause_after(len(data))
            raise ConnectionLost(f"{stream.address}: the view stream ended")

    def _query(self) -> dict[str, ParamValue]:
        return {ACL_ROWS: acl_rows(self.acl), **CAPABILITIES}

    async def _receive(self, data: bytes, address: str) -> Frame:
        self._take(frame := _frames.decode(data), address)
        is_large = frame.kind == "deltas" and len(data) > AT_ONCE_BYTES_MAX
        if is_large and self._entry == [frame] and isinstance(self.catalog, PackedCatalog):
            self._entry[0] = await finish_own(_applied(frame, self.catalog.fork()))
        return frame

    async def _pause_after(self, size_bytes: int) -> None:
        """Count a frame that was applied, and let other tasks run after each `SLICE_BYTES`.

        It also frees one table of a replaced catalog.
        """
        self._taken_bytes += size_bytes
        if self._taken_bytes >= SLICE_BYTES:
            self._taken_bytes = 0
            await asyncio.sleep(PAUSE_S)
        if self._replaced:
            self._replaced.pop()

    def _take(self, frame: Frame, address: str) -> None:
        """Apply a frame.

        Raises:
            ConnectionLost: The server is behind this view; see `_refuse_older`.
        """
        match frame.kind:
            case "reset":
                self._refuse_older(frame, address)
                self._building = _Content(frame, self._new_catalog(frame.index))
                self._entry.clear()
            case "resume":
                self.address = address
                self._behind_since_s = None
                self._entry.clear()
            case "deltas" | "config" | "acl":
                self._take_rows(frame)
            case "beat":
                self._take_beat(frame, address)
            case "wait":
                pass  # a sign of life
            case _:
                log.debug("unknown_frame_ignored", kind=frame.kind)

    def _take_rows(self, frame: Frame) -> None:
        """Collect the frames of a log entry, which take effect together.

        With a part of them applied, a stream that breaks would be resumed behind the others.
        """
        if self._entry and self._entry[0].index != frame.index:
            self._apply_entry()
        self._entry.append(frame)
        if self._building is not None:
            self._apply_entry()

    def _apply_entry(self) -> None:
        frames, self._entry = self._entry, []
        if frames and isinstance(first := frames[0], _Applied):
            self.catalog = first.catalog
            self.hub.publish(first.topics)
        if rows := [frame.deltas for frame in frames if frame.kind == "deltas"]:
            self._take_deltas([delta for each in rows for delta in decode_deltas(each)])
        for frame in frames:
            if frame.kind == "config":
                self._take_config(frame)
            elif frame.kind == "acl":
                self._take_acl(frame)
        if frames:
            catalog = (self._building or self).catalog
            catalog.index = max(catalog.index, frames[0].index)

    def _take_deltas(self, deltas: list[CatalogDelta]) -> None:
        catalog = (self._building or self).catalog
        topics = catalog.apply_deltas(deltas)
        if catalog is self.catalog:
            self.hub.publish(topics)

    def _take_config(self, frame: Frame) -> None:
        content = self._building or self
        topics = [content.config.apply_delta(delta) for delta in decode_config(frame.entries)]
        if content is self:
            self.hub.publish(dict.fromkeys(topics))

    def _take_acl(self, frame: Frame) -> None:
        content = self._building or self
        topics = [ACL]
        for delta in acl_feed.decode_deltas(frame.entries):
            acl_feed.apply_delta(content.acl, delta, frame.index)
            # The settings decide about every caller.
            topics.append(ALL if delta.kind == "settings" else delta.topic)
        if content is self:
            self._access_changed()
            self.hub.publish(topics)

    def _take_beat(self, frame: Frame, address: str) -> None:
        """Handle a heartbeat.

        The server sends it after all frames before it, so content being received is complete now.
        """
        self._apply_entry()
        self._replace_content()
        self._set_refusal("")
        self.address = address
        if frame.servers:
            self.servers, self.servers_from = frame.servers, address
        self.catalog.index = max(self.catalog.index, frame.index)
        self._leader_known = frame.leader and frame.last_contact_ms is not None
        self._take_age(frame)
        self.ready.set()

    def _take_age(self, frame: Frame) -> None:
        if frame.last_contact_ms is not None:
            self._fresh_at_s = self._clock.monotonic() - frame.last_contact_ms / 1000
            self.is_age_known = True
        elif self._fresh_at_s is None:
            self.is_age_known = False
            self._fresh_at_s = self._clock.monotonic()

    def _replace_content(self) -> None:
        """Use the new content, if one was received."""
        if self._building is None:
            return
        content, self._building = self._building, None
        self._replaced = [each for each in vars(self.catalog).values() if isinstance(each, dict)]
        self.catalog, self.config, self.acl = content.catalog, content.config, content.acl
        self._epoch, self.is_complete = content.epoch, content.is_complete
        self._behind_since_s = None
        self.resets_total += 1
        self._access_changed()
        self.hub.publish([ALL])

    async def restore_in_slices(self, frames: Iterable[bytes | memoryview], age_s: float) -> None:
        """Use a saved content until a server sends a newer one. Other tasks run meanwhile.

        Start `run` only afterwards, so that it resumes from this content. Nothing of the content
        counts before the end, not even the tables of access control. The view becomes `ready`
        `RESTORED_AFTER_S` after the start of `run`, unless a server feeds it before.

        Args:
            frames: A `reset` frame and all frames after it, without their lengths.
            age_s: Seconds since the content was known to be current.

        Raises:
            msgspec.DecodeError: A frame is invalid. The view is unchanged.
        """
        fresh_at_s = self._clock.monotonic() - age_s
        try:
            for data in frames:
                frame = _frames.decode(data)
                catalog = self._building and self._building.catalog
                if frame.kind == "packed" and isinstance(catalog, PackedCatalog):
                    restore_frame(catalog, frame.entries)
                    await asyncio.sleep(0)
                else:
                    self._take(frame, "")
                    await self._pause_after(len(data))
            self._replace_content()
        finally:
            self._building = None
        self._fresh_at_s = fresh_at_s

    def _refuse_older(self, frame: Frame, address: str) -> None:
        """Leave a server that is behind this view: clients must not see older content.

        Raises:
            ConnectionLost: The server is behind, and not for longer than `BEHIND_MAX_S`.
        """
        if self._epoch and not frame.epoch:
            # It has not read its log yet, so it does not know its epoch.
            raise ConnectionLost(f"{address}: it is still reading its log")
        if frame.index >= self.catalog.index:
            return
        now_s = self._clock.monotonic()
        if self._behind_since_s is None:
            self._behind_since_s = now_s
        if now_s - self._behind_since_s < BEHIND_MAX_S:
            raise ConnectionLost(f"{address}: index {frame.index} is behind {self.catalog.index}")
        log.warning("registry_index_went_back", index=frame.index, before=self.catalog.index)

    async def _leave_if_lagging(self, frame: Frame, stream: Stream) -> None:
        """Leave a server that is not current, or has lost the leader, for one that is current.

        The other server is asked at most every `PROBE_EVERY_S`, and in a large fleet only after a
        random wait, within which an election usually ends. If it does not answer, or is no better,
        the view stays at its server.

        Raises:
            ConnectionLost: Another server is current. `run` then connects to it, as
                the client tries this one last for a while.
        """
        now_s = self._clock.monotonic()
        lagged, self._lags = self._lags, not frame.leader or frame.is_old
        if self._lags and not lagged:
            self._probe_at_s = max(self._probe_at_s, now_s + self._spread_s(PROBES_PER_S))
        if not self._lags or now_s < self._probe_at_s:
            return
        self._probe_at_s = now_s + max(PROBE_EVERY_S, len(self.catalog.nodes) / PROBES_PER_S)
        self._client.distrust(stream.address)
        other, age_s = await probe(self._client)
        if other != stream.address and age_s <= CURRENT_S:
            raise ConnectionLost(f"{stream.address}: it is not current, but {other} is")


async def probe(client: RegistryClient) -> tuple[str, float]:
    """Ask the client's first server for its age. If it is high, the next call asks another one.

    Returns:
        The server's URL, and its age: infinite without an answer, or without a leader.
    """
    try:
        response = await client.request(
            "GET", IDENTITY_PATH, deadline_s=PROBE_S, body_bytes_max=SLICE_BYTES
        )
        found: Identity = response.json(Identity)
    except RaftregError:
        return "", math.inf
    age_s = found.age_s if found.knows_leader and found.age_s is not None else math.inf
    if age_s > AGING_S:
        client.distrust(response.address)
    return response.address, age_s
