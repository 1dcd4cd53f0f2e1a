"""Snapshots and the log together: what a start finds after any crash, and what travels."""

import itertools
import random
from collections.abc import Callable

import pytest

from raftreg.raft.cluster.membership import Configuration, encode_configuration
from raftreg.raft.errors import CorruptLog, CorruptSnapshot
from raftreg.raft.network.wire import decode_message
from raftreg.raft.snapshots.compaction import Compaction, CompactionLimits
from raftreg.raft.snapshots.transfers import CATCH_UP_S, STALL_S
from raftreg.raft.storage.journal import DurableJournal
from raftreg.raft.storage.snapshots import SnapshotStore
from tests.raft.lab import EnvelopeLab
from tests.sim.scheduler import Scheduler
from tests.sim.sim_disk import SimDisk

LIMITS = CompactionLimits(
    entries_max=5, trailing_entries=2, trailing_bytes=100, part_bytes=40, retry_s=1.0
)


class Jobs:
    """A worker whose jobs run when the test says so."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable[[], None], Callable[[BaseException | None], None]]] = []

    def run(self, job: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        """See `Worker.run`."""
        self.waiting.append((job, done))

    def pause(self) -> None:
        """Nothing else runs."""

    def finish(self) -> None:
        """Runs the job that waits."""
        job, done = self.waiting.pop()
        try:
            job()
        except (OSError, CorruptSnapshot) as fault:
            done(fault)
        else:
            done(None)

    def finish_all(self) -> None:
        """Run jobs until none waits."""
        while self.waiting:
            self.finish()


class Room:
    """Log, snapshots and compaction of one server; the state is the applied index as text."""

    def __init__(self, disk: SimDisk | None = None, limits=LIMITS, state_bytes=0) -> None:
        self.scheduler = Scheduler()
        self.disk = disk or SimDisk(random.Random(1), self.scheduler.call_later)
        self.jobs = Jobs()
        self.journal = DurableJournal.open(self.disk)
        self.store = SnapshotStore(self.disk)
        self.buffered_bytes = 0
        self.compaction = Compaction(
            journal=self.journal,
            store=self.store,
            worker=self.jobs,
            limits=limits,
            state_bytes=lambda: state_bytes,
            clock=self.scheduler.clock,
            buffered_bytes=lambda _: self.buffered_bytes,
            capture=lambda: (7, [], iter([b"state ", b"of the machine"])),
        )

    def fill(self, last: int, term: int = 1) -> None:
        """Appends entries up to an index and makes them durable."""
        for index in range(self.journal.last_index + 1, last + 1):
            self.journal.add(b"\x00%d" % index, index, term)
        self.sync()

    def sync(self) -> None:
        """Everything written so far is on disk."""
        self.journal.flush()
        self.scheduler.run_until(self.scheduler.now + 10.0)

    def snapshot(self, applied: int) -> None:
        """Writes a snapshot at an applied index and cuts the log."""
        self.compaction.start_if_due(applied, lambda _: Configuration())
        self.jobs.finish()
        self.sync()

    def send(self):
        """Return the next piece for a peer, after the worker has read it."""
        piece = self.compaction.transfers.getTransmissionData(To())
        self.jobs.finish_all()
        return piece or self.compaction.transfers.getTransmissionData(To())

    def receive(self, *sent):
        """Store pieces; return the snapshot that must be installed, or None."""
        for piece in sent:
            self.compaction.transfers.setTransmissionData(piece)
        self.jobs.finish_all()
        return self.compaction.adopt_received()

    def restarted(self) -> Room:
        """After kill -9, another process on the same disk."""
        self.disk.kill()
        room = Room(self.disk)
        room.scheduler = self.scheduler
        return room


class To:
    """A peer."""

    id = "b"


def pieces(room: Room) -> list[list[object]]:
    """All pieces of the newest snapshot."""
    sent: list[list[object]] = []
    while not sent or not sent[-1][2]:
        piece = room.send()
        assert piece is not None
        sent.append(piece)
    return sent


def test_a_snapshot_cuts_the_log_and_a_restart_begins_at_it() -> None:
    """The tail for slow followers stays; the chunks come back as they were."""
    room = Room()
    room.fill(12)
    room.snapshot(10)
    assert (room.journal.first_index, room.journal.last_index) == (7, 12)
    again = room.restarted()
    loaded = again.compaction.load_newest()
    assert loaded is not None
    assert (loaded.meta.index, loaded.header.time_ms) == (10, 7)
    assert len(loaded.read_requests(lambda data: data)) == 0
    assert list(loaded.machine_chunks()) == [b"state ", b"of the machine"]
    assert (again.journal.first_index, again.journal.last_index) == (7, 12)


def test_large_entries_do_not_stay_for_slow_followers() -> None:
    """The log is in memory, so entries before a snapshot are limited by size, too."""
    room = Room()
    room.fill(13)
    for index in (14, 15):
        room.journal.add(b"\x00" + bytes(90), index, 1)
    room.fill(18)
    room.snapshot(17)
    assert (room.journal.first_index, room.journal.last_index) == (15, 18)
    assert room.restarted().compaction.load_newest() is not None


def test_a_crash_between_snapshot_and_log_leaves_both_usable() -> None:
    """An installed snapshot that the log does not reach yet: the log is made to begin at it."""
    room, other = Room(), Room()
    room.fill(20)
    room.snapshot(18)
    other.fill(4)
    other.receive(*pieces(room))
    again = other.restarted()  # before `reset_to` was called
    loaded = again.compaction.load_newest()
    assert loaded is not None
    assert loaded.meta.index == 18
    assert (again.journal.first_index, again.journal.last_index) == (17, 18)


def test_a_log_that_conflicts_with_the_snapshot_gives_way() -> None:
    """Entries of another term at the snapshot's index were never committed."""
    room, other = Room(), Room()
    room.fill(20, term=3)
    room.snapshot(18)
    other.fill(1)
    other.fill(25, term=2)
    other.receive(*pieces(room))
    again = other.restarted()
    assert again.compaction.load_newest() is not None
    assert (again.journal.last_index, again.journal.last_term) == (18, 3)


def test_a_late_snapshot_removes_nothing_that_is_in_the_log() -> None:
    """Entries after the snapshot's last one may already be acknowledged."""
    room, other = Room(), Room()
    room.fill(20)
    room.snapshot(18)
    other.fill(25)
    assert other.receive(*pieces(room)) is None
    assert other.journal.last_index == 25
    again = other.restarted()
    assert again.compaction.load_newest() is not None
    assert again.journal.last_index == 25


def test_a_damaged_snapshot_is_passed_over_when_the_log_reaches_further_back() -> None:
    """The older one is used; where the log does not reach it, the server refuses to start."""
    room = Room()
    room.fill(12)
    room.snapshot(10)
    room.fill(40)
    newest = room.store.names()[0]
    room.compaction.start_if_due(30, lambda _: Configuration())
    job, _ = room.jobs.waiting.pop()
    job()  # written, and killed before the log is cut
    assert room.store.names()[0] != newest
    room.disk.flip(room.store.names()[0], 60)
    damaged = room.store.names()[0]
    again = room.restarted()
    loaded = again.compaction.load_newest()
    assert loaded is not None
    assert loaded.meta.index == 10
    assert [fault.file for fault in again.compaction.skipped] == [damaged]


@pytest.mark.parametrize("keep_older", [True, False])
def test_a_damaged_snapshot_that_the_log_needs_is_told(keep_older: bool) -> None:
    """The error names the file; nothing is changed."""
    room = Room()
    room.fill(12)
    room.snapshot(10)
    room.fill(40)
    room.snapshot(30)
    newest, older = room.store.names()
    if not keep_older:
        room.disk.remove(older)
    room.disk.flip(newest, 60)
    with pytest.raises(CorruptSnapshot, match=newest):
        room.restarted().compaction.load_newest()


def test_a_log_without_the_snapshot_that_it_needs_is_refused() -> None:
    """A log that begins in the middle is not taken for a whole one."""
    room = Room()
    room.fill(12)
    room.snapshot(10)
    room.disk.remove(room.store.names()[0])
    with pytest.raises(CorruptSnapshot, match="no snapshot reaches it"):
        room.restarted().compaction.load_newest()


def test_snapshots_without_a_log_are_refused() -> None:
    """The log holds term and vote: without it this server could vote twice in a term."""
    lab = EnvelopeLab("ABC", compact_after=5)
    lab.elect("A", "BC")
    for number in range(12):
        lab.write("A", f"k{number}")
        lab.flow("ABC", rounds=2)
    disk = lab.disks["B"]
    snapshots = [name for name in disk.list() if name.endswith(".snap")]
    assert snapshots
    lab.crash("B")
    for name in disk.list():
        if name not in snapshots:
            disk.remove(name)
    with pytest.raises(CorruptLog, match="term and vote are lost"):
        lab.start("B")


def test_a_new_server_takes_its_first_snapshot() -> None:
    """Its log is as new as it is, and that is no reason to refuse what the leader sends."""
    lab = EnvelopeLab("ABC", compact_after=5)
    for name in "AB":
        lab.cut("C", name)
    lab.elect("A", "B")
    for number in range(12):
        lab.write("A", f"k{number}")
        lab.flow("AB", rounds=2)
    for name in "AB":
        lab.connect("C", name)
    lab.flow("ABC", rounds=12)
    assert lab.values("C") == lab.values("A")
    assert lab.nodes["C"].metrics.snapshots_installed_total == 1


def test_pieces_out_of_order_or_damaged_install_nothing() -> None:
    """A lost first piece, a damaged one, a repeated last one; then a whole one is taken."""
    room, other = Room(), Room()
    room.fill(20)
    room.snapshot(18)
    sent = pieces(room)
    assert len(sent) > 3
    assert other.receive(*sent[1:]) is None
    piece, *rest = sent[1]
    assert isinstance(piece, bytes)
    damaged = [sent[0], [piece[:-1] + b"\x00", *rest], *sent[2:]]
    assert other.receive(*damaged) is None
    assert not any("snapshot" in name for name in other.disk.list())
    received = other.receive(*sent[:2], *sent)
    assert (received.index, received.configuration) == (18, encode_configuration(Configuration()))
    assert other.receive(sent[-1]) is None


def test_no_piece_is_sent_while_the_window_is_full() -> None:
    """The network's buffer bounds what is on its way; then the next piece follows."""
    room = Room()
    assert room.send() is None  # there is none yet
    room.fill(20)
    room.snapshot(18)
    first = room.send()
    room.buffered_bytes = LIMITS.window_bytes + 1
    assert room.send() is None
    room.buffered_bytes = 0
    second = room.send()
    assert first is not None
    assert second is not None
    assert (first[1], second[1]) == (True, False)
    room.compaction.transfers.cancelTransmisstion(To())
    assert room.send() == first


def test_a_snapshot_that_cannot_be_written_is_tried_again_later() -> None:
    """The log stays whole, the failure is counted, and there is a pause before the next."""
    room = Room()
    room.fill(12)
    room.compaction.start_if_due(10, lambda _: Configuration())
    room.disk.fail_next_sync()
    room.jobs.finish()
    assert (room.compaction.failures_total, room.journal.first_index) == (1, 1)
    assert room.store.names() == []
    room.compaction.start_if_due(10, lambda _: Configuration())
    assert not room.jobs.waiting
    room.scheduler.run_until(room.scheduler.now + LIMITS.retry_s)
    room.snapshot(10)
    assert room.journal.first_index == 7


def test_one_snapshot_is_written_at_a_time() -> None:
    """While one is being written no other begins, however far the log has grown."""
    room = Room()
    room.fill(40)
    room.compaction.start_if_due(10, lambda _: Configuration())
    room.compaction.start_if_due(40, lambda _: Configuration())
    assert len(room.jobs.waiting) == 1


@pytest.mark.parametrize("is_sent_whole", [False, True])
def test_the_entries_after_a_sent_snapshot_stay_for_a_while(is_sent_whole: bool) -> None:
    """Otherwise a follower that installs slowly would need one snapshot after the other."""
    room = Room()
    room.fill(30)
    room.snapshot(10)
    assert pieces(room) if is_sent_whole else room.send()
    room.compaction.transfers.cancelTransmisstion(
        To()
    )  # a follower that installs may lose its connection
    room.snapshot(20)
    assert room.journal.first_index == 9
    room.scheduler.run_until(room.scheduler.now + CATCH_UP_S)
    room.snapshot(30)
    assert room.journal.first_index == 27


def test_the_entries_after_a_sent_snapshot_are_limited_by_size() -> None:
    room = Room()
    room.fill(90)
    room.snapshot(10)
    pieces(room)
    room.snapshot(90)
    assert room.journal.first_index == 89 - LIMITS.trailing_bytes // len(b"\x0089")


def test_a_snapshot_arrives_although_newer_ones_are_due() -> None:
    """Two newer snapshots would prune it, and a slow transfer would start again and again."""
    leader, follower = Room(), Room()
    leader.fill(200)
    leader.snapshot(10)
    for applied in range(20, 200, 10):
        if follower.receive(leader.send()):
            break
        leader.compaction.start_if_due(applied, lambda _: Configuration())
        if leader.jobs.waiting:
            leader.jobs.finish()
    assert follower.compaction.last_index == 10


def test_snapshots_resume_when_a_transfer_is_abandoned() -> None:
    room = Room()
    room.fill(30)
    room.snapshot(10)
    room.send()
    room.scheduler.run_until(room.scheduler.now + CATCH_UP_S)
    room.snapshot(20)
    assert room.compaction.last_index == 20


def test_a_transfer_does_not_let_the_log_outgrow_its_size() -> None:
    room = Room()
    room.fill(30)
    room.snapshot(10)
    room.send()
    for index in range(31, 96):
        room.journal.add(bytes(LIMITS.log_bytes_max // 64), index, 1)
    room.compaction.start_if_due(95, lambda _: Configuration())
    assert room.jobs.waiting


def with_a_follower_behind() -> EnvelopeLab:
    """Return a cluster in which C lacks A's snapshot. Its reset is on the way to A."""
    lab = EnvelopeLab("ABC", compact_after=5)
    lab.elect("A", "BC")
    for number in range(12):
        lab.write("A", f"k{number}")
        lab.flow("AB", rounds=2)
    lab.drop("A", "C")
    lab.tick("A")
    lab.deliver("A", "C")
    return lab


def test_a_full_window_costs_one_heartbeat(monkeypatch: pytest.MonkeyPatch) -> None:
    """PySyncObj would ask and send in a loop until the next heartbeat is due."""
    lab = with_a_follower_behind()
    lab.deliver("C", "A")
    lab.drop("A", "C")
    buffered = [2**30]  # a second question raises an error
    monkeypatch.setattr(
        lab.nodes["A"]._compaction.transfers, "_buffered_bytes", lambda _: buffered.pop()
    )
    lab.nodes["A"]._engine.send_appends()
    assert [decode_message(body)["serialized"] for body in lab.queues["A", "C"]] == [None]
    monkeypatch.undo()
    lab.flow("ABC")
    assert lab.values("C") == lab.values("A")


def test_a_transfer_ends_when_the_follower_no_longer_needs_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A late reset starts a second transfer. Left unfinished, it would delay the next snapshot."""
    lab = with_a_follower_behind()
    reset = lab.queues["C", "A"][-1]
    lab.deliver("C", "A")
    lab.tick("A")
    lab.deliver("A", "C")
    assert lab.nodes["C"].metrics.snapshots_installed_total == 1

    compaction = lab.nodes["A"]._compaction
    buffered = itertools.chain([0], itertools.repeat(2**30))  # room for one part
    monkeypatch.setattr(compaction.transfers, "_buffered_bytes", lambda _: next(buffered))
    lab.queues["C", "A"].insert(0, reset)
    lab.deliver("C", "A", 1)
    lab.tick("A")
    before = compaction.last_index
    for number in range(6):
        lab.write("A", f"later{number}")
        lab.flow("ABC", rounds=2)
    assert lab.values("C") == lab.values("A")
    assert compaction.last_index > before


@pytest.mark.parametrize("slow", "AC")
def test_a_transfer_waits_for_a_slow_disk_in_the_worker_only(slow, monkeypatch):
    """The server goes on with heartbeats or signs of life, and the snapshot is sent once."""
    lab, jobs, firsts = with_a_follower_behind(), Jobs(), []
    lab.nodes[slow]._compaction.transfers._worker = jobs
    for method in ("read_raw", "receiver"):
        monkeypatch.setattr(lab.nodes[slow]._compaction._store, method, None)
    for _ in range(20):
        lab.deliver("C", "A")
        lab.tick("A")
        sent = [decode_message(body).get("serialized") for body in lab.queues["A", "C"]]
        firsts += [piece for piece in sent if piece and piece[1]]
        assert lab.deliver("A", "C")
    assert lab.nodes["A"]._engine.response_age_s("C") < 0.2
    assert len(firsts) == (slow == "C")
    monkeypatch.undo()
    jobs.finish_all()
    lab.flow("ABC")
    assert lab.values("C") == lab.values("A")


def test_a_follower_whose_snapshot_is_never_stored_keeps_no_leader_in_office():
    lab = with_a_follower_behind()
    lab.nodes["C"]._compaction.transfers._worker = Jobs()
    lab.flow("AC")
    lab.tick("A", dt=STALL_S)
    lab.flow("AC")
    assert lab.nodes["A"]._engine.response_age_s("C") > STALL_S


def test_a_disk_error_in_a_transfer_stops_the_server():
    room, other = Room(), Room()
    room.fill(20)
    room.snapshot(18)
    other.disk.fail_next_sync()
    with pytest.raises(OSError, match="injected"):
        other.receive(*pieces(room))


def test_a_pruned_snapshot_is_replaced_by_the_newest_one():
    room = Room()
    room.fill(40)
    room.snapshot(10)
    assert room.compaction.transfers.getTransmissionData(To()) is None
    read = room.jobs.waiting.pop()
    room.scheduler.run_until(room.scheduler.now + CATCH_UP_S)
    room.snapshot(20)
    room.snapshot(30)
    room.jobs.waiting.append(read)
    room.jobs.finish()
    assert Room().receive(*pieces(room)).index == 30


def _grow(room, times, size_bytes):
    """Append an entry every 0.1 s; return whether a snapshot has begun."""
    for _ in range(times):
        room.journal.add(bytes(size_bytes), room.journal.last_index + 1, 1)
        room.scheduler.run_until(room.scheduler.now + 0.1)
        room.compaction.start_if_due(room.journal.last_index, lambda _: Configuration())
    return bool(room.jobs.waiting)


@pytest.mark.parametrize(
    ("entries", "state_bytes", "is_due"), [(50, 0, True), (8, 0, False), (50, 64 << 20, False)]
)
def test_a_grown_log_gets_a_snapshot_when_it_is_quiet(entries, state_bytes, is_due):
    room = Room(limits=CompactionLimits(), state_bytes=state_bytes)
    assert not _grow(room, entries, 100_000)
    assert _grow(room, 15, 100) is is_due


def test_entries_before_the_snapshot_cause_no_other_one_after_a_restart():
    room = Room(limits=CompactionLimits())
    assert _grow(room, 50, 100_000) or _grow(room, 15, 100)
    room.jobs.finish()
    room.sync()
    room.disk.kill()
    room = Room(room.disk, CompactionLimits())
    assert room.compaction.load_newest()
    assert room.journal.size_bytes > 4_500_000
    assert not _grow(room, 30, 100)


def test_a_log_that_is_being_replayed_is_not_quiet():
    room = Room(limits=CompactionLimits())
    _grow(room, 50, 100_000)
    for applied in range(3, 51):
        room.scheduler.run_until(room.scheduler.now + 0.1)
        room.compaction.start_if_due(applied, lambda _: Configuration())
    assert not room.jobs.waiting
    assert _grow(room, 15, 100)


def test_a_small_state_under_light_writes_keeps_a_small_log_on_disk():
    room, sizes = Room(limits=CompactionLimits(trailing_entries=20)), []
    for _ in range(60):
        if _grow(room, 20, 5_000):
            room.jobs.finish()
        room.sync()
        sizes.append(sum(map(room.disk.size, room.disk.list())))
    assert max(sizes) < 1_500_000
    kept = room.journal.entries(room.journal.first_index, room.journal.last_index)
    room.disk.kill()
    assert Room(room.disk).journal.entries(kept[0][1], kept[-1][1]) == kept
