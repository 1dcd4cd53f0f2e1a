"""Data of a release that ends by age opens whole, on a clock of the day when it was written."""

import tarfile
from datetime import UTC, datetime
from pathlib import Path

from raftreg.config.history import HistorySettings
from raftreg.raft.offline import locked, replay
from raftreg.runtime.clock import ManualClock
from raftreg.server.history.recorder import Recorder
from raftreg.server.history.table import Where
from raftreg.server.machine import RegistryMachine

WRITTEN = datetime(2027, 1, 2, 6, tzinfo=UTC)


async def test_the_history_and_the_login_of_format_4(tmp_path):
    with tarfile.open(Path(__file__).with_name("format-4.tar.gz")) as files:
        files.extractall(tmp_path)
    raft, machine = tmp_path / "s1/raft", RegistryMachine()
    with locked(raft) as disk:
        replay(disk, machine)
    (accessor,) = machine.state.logins.used_ms
    assert machine.state.acl.tokens[accessor].origin.method == "jobs"

    def read(folder):
        return {
            name: file.table.select(Where(), "by_place", "idx, pos", 1 << 30, 1 << 30)[0]
            for name, file in folder.files.items()
        }

    clock = ManualClock(WRITTEN.timestamp())
    recorder = Recorder(raft / "history", HistorySettings(), machine, clock)
    recorder.start((raft / "server-id").read_text().strip())
    try:
        rows = await recorder.run(read)
    finally:
        await recorder.stop()
    assert [len(rows[name]) for name in ("keys", "catalog", "other")] == [1506, 83, 22]
    record, former = [row for row in rows["keys"] if row[0].name == "gone"][-1]
    assert (record.action, record.actor.token) == ("deleted", "Initial Management Token")
    assert b"former value" in former
