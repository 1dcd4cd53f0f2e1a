"""An error deletes no file, and is reported."""

import errno
import sqlite3
from contextlib import closing
from unittest.mock import Mock

import msgspec
import pytest

from raftreg.core.history.rules import HistoryErase
from raftreg.errors import Gone
from raftreg.runtime.slices import Busy
from raftreg.server.history import recorder, table
from tests.server.history.rig import on_disk, put, texts
from tests.server.history.test_files import server


def full_disk(file):
    file.table.run("PRAGMA max_page_count = 1")
    file.table.commit(bytes(1 << 20))


def failed_read(file):
    raise table.Unusable(file.path, "database disk image is malformed")


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        (full_disk, "disk is full"),
        (failed_read, "malformed"),
        (lambda file: file.table.run("SELECT newer()"), "no such function"),
        (lambda file: file.table.run("SELECT ?"), "number of bindings"),
        (Mock(side_effect=MemoryError), "MemoryError"),
    ],
)
async def test_a_failed_query_keeps_the_records(api, fault, reason):
    await api.server.write(put("a"))
    with pytest.raises(Busy, match=reason):
        await api.server.history.run(lambda folder: fault(folder.files["keys"]))
    assert await texts(api, "key=a") == ["created key a"]
    assert reason in (await api.json("GET", "/v1/history/status"))["Problem"]
    api.advance(recorder.FAILED_QUERY_S + 1)
    await api.server.history.run(bool)
    assert not api.server.history.coverage().failure


@pytest.fixture
async def keys_file(tmp_path):
    async with server(tmp_path) as before:
        before.apply(put("a", b"precious"), put("a"))
    return tmp_path / "keys.db"


async def assert_refused_and_kept(keys_file, reason, **options):
    async with server(keys_file.parent, **options) as refusing:
        with pytest.raises((Busy, Gone), match=reason):
            await refusing.content()
        assert reason in refusing.recorder.coverage().failure
    assert b"precious" in on_disk(keys_file.parent)


@pytest.mark.parametrize("column", ["head SET data", "records SET body"])
async def test_a_newer_format_is_kept(keys_file, column):
    with closing(sqlite3.connect(keys_file, isolation_level=None)) as newer:
        newer.execute(f"UPDATE {column} = ?", (msgspec.msgpack.encode({"format": 9}),))
    await assert_refused_and_kept(keys_file, "keys.db")


async def test_a_locked_file_is_kept(keys_file):
    with closing(sqlite3.connect(keys_file)) as other:
        other.execute("BEGIN EXCLUSIVE")
        await assert_refused_and_kept(keys_file, "locked")


async def test_an_sqlite_that_reads_wrongly_gets_no_file(keys_file, monkeypatch):
    def connect(*args, real=sqlite3.connect, **options):
        connection = real(*args, **options)
        connection.create_function("hex", 1, lambda _: "92")
        return connection

    monkeypatch.setattr(sqlite3, "connect", connect)
    await assert_refused_and_kept(keys_file, f"SQLite {sqlite3.sqlite_version} fails a test")


async def test_a_bug_in_reading_is_no_damage(api, monkeypatch):
    await api.server.write(put("a"))
    await api.server.history.run(bool)
    with monkeypatch.context() as patch:
        patch.setattr(table, "_decode", Mock(side_effect=msgspec.DecodeError("truncated")))
        assert (await api.ask("GET", "/v1/history?key=a"))[0] == 429
    assert await texts(api, "key=a") == ["created key a"]


async def test_the_file_of_another_server_is_kept(keys_file):
    await assert_refused_and_kept(keys_file, "keys.db: it belongs to another server", owner="s2")


async def test_empty_files_of_another_server_are_used(tmp_path):
    for owner in ("waited", "restored"):
        async with server(tmp_path, owner) as one:
            assert await one.content() == ([], [])


async def test_a_damaged_file_keeps_no_erasure_from_the_others(keys_file):
    keys_file.with_name("catalog.db").write_bytes(b"garbage" * 100)
    async with server(keys_file.parent) as one:
        one.apply(put("a", b"precious"), put("a"), HistoryErase(key="a", recurse=False))
        with pytest.raises(Gone, match=r"catalog\.db"):
            await one.content()
        assert b"precious" not in on_disk(keys_file.parent)


async def test_commands_wait_until_a_write_succeeds_again(api, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(table.Table, "commit", Mock(side_effect=OSError(errno.EIO, "I/O error")))
        await api.server.write(put("a"))
        assert (await api.ask("GET", "/v1/history"))[0] == 410
    assert await texts(api, "key=a") == ["created key a"]
    assert not api.server.history.coverage().failure
