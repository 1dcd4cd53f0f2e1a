"""The recorder's work for each key of a large deletion, and of its undo."""

from contextlib import closing

import pytest

from raftreg.config.history import HistorySettings
from raftreg.core.changes import DeletedTree
from raftreg.core.history.rules import HistoryRules
from raftreg.model import KVEntry
from raftreg.server.history import past, table
from raftreg.server.history.folder import Folder
from tests.speed.counter import count

NOW_MS = 1_800_000_000_000


@pytest.mark.parametrize("keys", [500, 5000])
def test_bytecodes_of_a_deleted_key(tmp_path, keys):
    entries = [KVEntry(key=f"k/{number}", value=bytes(300)) for number in range(keys)]
    command = (1, 2, b"", [DeletedTree("k/", entries)], True)
    with closing(Folder(tmp_path / "history", HistorySettings(), "a")) as folder:
        folder.measure(0, NOW_MS)
        folder.prepare(HistoryRules(), 0, 1, NOW_MS, 0)
        assert count(lambda: folder.write([command])).total() < 240 * keys
        assert folder.files["keys"].table.run("SELECT count(*) FROM records") == (keys,)


def test_the_check_of_an_undo_skips_the_blocks_of_other_keys(tmp_path, monkeypatch):
    monkeypatch.setattr(table, "_BLOCK_RECORDS", 256)

    def steps(keys):
        """Return the steps of SQLite's virtual machine, in hundreds."""
        entries, counted = [KVEntry(key=f"k/{n:05}", value=b"") for n in range(keys)], []
        with closing(Folder(tmp_path / str(keys), HistorySettings(), "a")) as folder:
            folder.measure(0, NOW_MS)
            folder.prepare(HistoryRules(), 0, 1, NOW_MS, 0)
            folder.write([(1, 2, b"", [DeletedTree("k/", entries)], True)])
            records = folder.files["keys"].table
            records._db.set_progress_handler(lambda: counted.append(1), 100)
            names = [entry.key for entry in entries[:1000]]
            assert past.undone_since(records, names, 1, 2) == dict.fromkeys(names)
        return len(counted)

    assert steps(10_000) < 1.5 * steps(1000)
