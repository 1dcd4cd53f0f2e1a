"""The last release opens the log that a killed server of this version leaves."""

import shutil
import subprocess
import sys

from raftreg.raft.storage.journal import DurableJournal
from raftreg.raft.storage.real_disk import RealDisk
from tests.released.versions import LATEST

APPEND = """
import sys
from raftreg.raft.storage.journal import DurableJournal
from raftreg.raft.storage.real_disk import RealDisk

journal = DurableJournal.open(RealDisk.open(sys.argv[1], lambda _: None))
journal.add(b"\\0old", journal.last_index + 1, 1)
journal.close()
"""


def test_the_last_release_continues_a_log_that_ends_with_zeros(tmp_path):
    disk = RealDisk.open(tmp_path / "running", lambda _: None)
    journal = DurableJournal.open(disk, segment_bytes=300)
    for index in range(1, 20):
        journal.add(b"\0new", index, 1)
        journal.flush()
        while journal.durable_index < index:
            disk.wait_idle()
    killed = shutil.copytree(tmp_path / "running", tmp_path / "killed")
    journal.close()
    disk.close()
    *sealed, last = sorted(killed.glob("*.seg"))
    assert sealed
    assert last.read_bytes().endswith(bytes(10_000))

    subprocess.run([sys.executable, "-c", APPEND, killed], cwd=LATEST.sources(), check=True)

    disk = RealDisk.open(killed, lambda _: None)
    journal = DurableJournal.open(disk)
    assert [command for command, _, _ in journal[:]] == [b"\0new"] * 19 + [b"\0old"]
    journal.close()
    disk.close()
