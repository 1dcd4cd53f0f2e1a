"""The files of servers that restart, lose records, and exchange them."""

import shutil
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import get_args
from unittest import mock

import msgspec
import pytest

from raftreg.config.history import HistorySettings
from raftreg.core import commands, levels
from raftreg.core.history.origin import signed
from raftreg.core.history.rules import HistoryConfigure, HistoryErase
from raftreg.core.identity import identity_entry
from raftreg.errors import Gone
from raftreg.runtime.clock import ManualClock
from raftreg.runtime.slices import Busy
from raftreg.server.history import exchange
from raftreg.server.history.actors import by_servers
from raftreg.server.history.folder import Folder
from raftreg.server.history.recorder import Recorder
from raftreg.server.history.table import PAGE_BYTES, Table, Where
from raftreg.server.machine import RegistryMachine
from tests.server.history.rig import catalog_command, delete_tree, key_command, on_disk, put
from tests.support.properties import examples

CLOCK = ManualClock()


class Server:
    """A machine with its history."""

    def __init__(self, directory, settings):
        self.machine = RegistryMachine()
        self.recorder = Recorder(directory, settings, self.machine, CLOCK)

    def apply(self, *log, is_recorded=True):
        """Apply commands; unrecorded ones arrive as in a snapshot."""
        capture = self.machine.on_apply
        if not is_recorded:
            self.machine.on_apply = lambda *_: None
        for command in log:
            self.machine.apply(signed(commands.encode(command), by_servers(CLOCK, "test")), 0)
        self.machine.on_apply = capture

    async def content(self, part="keys"):
        """Return the spans and the records of a file."""

        def read(folder):
            file = folder.files[part]
            rows, _ = file.table.select(Where(), "by_place", "idx, pos", 1 << 30, 1 << 30)
            return [span[:2] for span in file.head.spans], rows

        return await self.recorder.run(read)

    async def respond(self, message):
        """Respond to a message that has crossed the network."""
        message = msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=exchange.Message)
        return await self.recorder.run(partial(exchange.respond, message, self.machine.state.index))


@asynccontextmanager
async def server(directory, owner="s1", level=levels.NEWEST, **settings):
    made = Server(directory, HistorySettings(**settings))
    made.machine.raise_level(level)
    made.recorder.start(owner)
    try:
        yield made
    finally:
        await made.recorder.stop()


async def exchange_all(follower, leader, repeats=lambda: 1):
    own = await follower.respond(exchange.Message())
    while True:
        for _ in range(repeats()):
            other = await leader.respond(own)
        own = await follower.respond(other)
        if not (own.parcel or other.parcel):
            return


def random_log(rng, count=120):
    return [rng.choice((key_command, catalog_command))(rng) for _ in range(count)]


def test_each_command_has_room_for_its_origin():
    assert max(len(kind.__struct_fields__) for kind in get_args(commands.Command)) + 1 < 15


async def test_the_replay_after_a_crash_records_each_change_once(tmp_path):
    log = random_log(Random(1))
    async with server(tmp_path / "a") as crashed:
        crashed.apply(*log[:70])
    async with server(tmp_path / "a") as restarted, server(tmp_path / "b") as other:
        restarted.apply(*log[:30], is_recorded=False)
        restarted.apply(*log[30:])
        other.apply(*log)
        assert await restarted.content() == await other.content()


@pytest.mark.parametrize("seed", range(examples(6)))
async def test_two_servers_fill_each_others_gaps(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(exchange, "PARCEL_BYTES", 150)  # parcels end inside of commands
    rng = Random(seed)
    async with (
        server(tmp_path / "a") as a,
        server(tmp_path / "b") as b,
        server(tmp_path / "c") as c,
    ):
        for _ in range(12):
            log, absent = random_log(rng, 8), rng.choice((a, b, None))
            for each in (a, b, c):
                each.apply(*log, is_recorded=each is not absent)
        await exchange_all(a, b, lambda: rng.choice((1, 1, 2)))
        for part in ("keys", "catalog", "other"):
            assert await a.content(part) == await b.content(part) == await c.content(part)


@pytest.mark.parametrize("seed", range(examples(4)))
async def test_a_full_file_keeps_its_newest_records_and_no_copy_of_erased_ones(tmp_path, seed):
    rng, path = Random(seed), tmp_path / "a"
    for bytes_max in (16 << 20, 8 << 20):
        async with server(path, bytes_max=bytes_max) as full:
            full.machine.state.index += 4000 * (bytes_max < 16 << 20)
            sizes = rng.choices((1, 40, 400, 2000), (4, 4, 4, 1), k=3999)
            full.apply(
                *(put(f"k{n % 50}", b"hunter2%d" % n * size) for n, size in enumerate(sizes))
            )
            ((after, last),), rows = await full.content()
            assert 1 < after < last == full.machine.state.index
            assert [record.index for record, _ in rows] == list(range(after + 1, last + 1))
            assert sum(each.stat().st_size for each in path.glob("keys*")) <= bytes_max * 0.6
            assert not (await full.respond(exchange.Message())).gaps
            full.apply(HistoryErase(key="k", recurse=True))
            await full.content()
            assert b"hunter2" not in on_disk(path)


@pytest.mark.parametrize(
    "damage",
    [
        lambda data: b"garbage" * 1000,
        lambda data: data[: len(data) // 2],
        lambda data: data[: 3 * PAGE_BYTES].ljust(len(data), b"\0"),
        lambda data: data.replace(b"value", b"valve"),
        lambda data: data.replace(b"\xa7changed", b"\xc1changed"),
    ],
    ids=["garbage", "cut", "zeros", "changed value", "changed record"],
)
async def test_a_damaged_file_stays_and_is_filled_again_once_it_is_moved(tmp_path, damage):
    log, file = [put("a", b"value %d" % n) for n in range(500)], tmp_path / "a" / "keys.db"
    async with server(file.parent) as before:
        before.apply(*log)
    file.write_bytes(damage(file.read_bytes()))
    size_bytes = file.stat().st_size
    async with server(file.parent) as damaged, server(tmp_path / "b") as other:
        damaged.apply(*log, is_recorded=False)
        other.apply(*log)
        with pytest.raises((Busy, Gone), match=r"keys\.db: .* move that file away"):
            await damaged.content()
        assert "keys.db" in damaged.recorder.coverage().failure
        await damaged.recorder.stop()
        assert file.rename(tmp_path / "moved").stat().st_size == size_bytes
        async with server(file.parent) as again:
            again.apply(*log, is_recorded=False)
            await exchange_all(again, other)
            assert await again.content() == await other.content()


async def test_many_gaps_remove_no_record(tmp_path, monkeypatch):
    monkeypatch.setattr("raftreg.server.history.file.SPANS_MAX", 3)
    async with server(tmp_path) as one:
        for _ in range(6):
            one.apply(put("lost"), is_recorded=False)
            one.apply(delete_tree(""))
        spans, rows = await one.content()
    assert (len(spans), len(rows)) == (3, 6)


@pytest.mark.parametrize("change", [{"bytes_max": 0}, {"skip_values": ("pass",)}])
async def test_a_restart_with_other_settings_removes_values(tmp_path, change):
    async with server(tmp_path / "a") as before:
        before.apply(put("password", b"hunter2"), delete_tree(""))
    async with server(tmp_path / "a", **change):
        pass
    assert b"hunter2" not in on_disk(tmp_path / "a")


@pytest.mark.parametrize("level", [levels.FIRST, 2])
async def test_an_upgraded_cluster_keeps_values_only_when_told(tmp_path, level):
    async with server(tmp_path / "a", level=level) as old:
        old.apply(put("a", b"1"))
        old.machine.apply(commands.encode(commands.ConfigSet(entry=identity_entry("old"))), 0)
        old.machine.raise_level(levels.NEWEST)
        old.apply(put("a", b"2"), HistoryConfigure(keeps_values=True), put("a", b"3"))
        spans, rows = await old.content()
    assert spans == [(3, 6)]
    assert [bool(former) for _, former in rows] == [False, True]


async def test_a_new_cluster_keeps_values_although_its_level_rises_late(tmp_path):
    async with server(tmp_path / "a", level=levels.FIRST) as new:
        marked = msgspec.structs.replace(identity_entry("new"), body={"id": "new", "first": True})
        new.apply(commands.ConfigSet(entry=marked), put("a"))
        new.machine.raise_level(levels.NEWEST)
        assert new.machine.state.history.keeps_values


NO_RECORD = commands.CoordinateUpdate(rows=())


async def test_commands_without_a_record_are_stored_four_times_an_hour(tmp_path, monkeypatch):
    monkeypatch.setitem(globals(), "CLOCK", ManualClock())
    async with server(tmp_path) as one:
        one.apply(put("a"))
        await one.content()
        with mock.patch.object(Table, "commit", autospec=True, side_effect=Table.commit) as commit:
            for _ in range(60):
                CLOCK.advance(60)
                one.apply(NO_RECORD)
                assert (await one.content())[0] == [(1, one.machine.state.index)]
            assert commit.call_count == 4 * 3


@pytest.mark.parametrize("event", ["crash", "snapshot and crash", "stop", "error"])
async def test_commands_without_a_record_leave_no_gap(tmp_path, event):
    log = put("a"), NO_RECORD, NO_RECORD
    async with server(tmp_path / "stopped") as one:
        for command in log:
            one.apply(command)
            whole = await one.content()
        if event == "error":
            await one.recorder.run(Folder.close)
        if event == "snapshot and crash":
            one.machine.snapshot()
        assert await one.content() == whole
        await one.recorder.run(lambda _: shutil.copytree(tmp_path / "stopped", tmp_path / "lost"))
    async with server(tmp_path / ("lost" if "crash" in event else "stopped")) as again:
        again.apply(*log, is_recorded=event == "crash")
        assert await again.content() == whole
