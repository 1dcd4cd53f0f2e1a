"""Syncs and replacement of files, also with the system calls of macOS."""

import errno
import fcntl
import os

import pytest

from raftreg.raft.storage.real_disk import RealDisk
from raftreg.remote.view import saved_view
from raftreg.runtime import durable
from raftreg_agent.registration.record_log import RecordLog

F_FULLFSYNC = 51


class MacOs:
    """Has no fdatasync, and records full and plain syncs. `error` makes full syncs fail."""

    def __init__(self, monkeypatch):
        self.syncs, self.error = [], 0
        monkeypatch.delattr(os, "fdatasync", raising=False)
        monkeypatch.setattr(os, "fsync", lambda _handle: self.syncs.append("plain"))
        monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
        monkeypatch.setattr(fcntl, "fcntl", self._fcntl)

    def _fcntl(self, _handle, command):
        assert command == F_FULLFSYNC
        if self.error:
            raise OSError(self.error, os.strerror(self.error))
        self.syncs.append("full")


@pytest.fixture
def macos(monkeypatch):
    return MacOs(monkeypatch)


def test_all_stores_flush_the_drive_on_macos(macos, tmp_path):
    disk = RealDisk.open(tmp_path / "raft", lambda _call: None)
    disk.write_durably("a.seg", b"a")
    disk.close()
    saved_view.write_file(tmp_path / "view", bytes(12), [b"frame"])
    log = RecordLog(tmp_path / "log")
    for name in ("new file", "append"):
        before = len(macos.syncs)
        log.write({("table", name): b"1"})
        assert len(macos.syncs) > before
    assert set(macos.syncs) == {"full"}


def test_a_file_system_without_full_sync_gets_a_plain_one(macos, tmp_path):
    macos.error = errno.ENOTSUP
    durable.write_durably(tmp_path / "file", b"new")
    assert macos.syncs == ["plain", "plain"]  # the file and its directory


def test_a_failed_sync_is_not_tried_again_and_replaces_nothing(macos, tmp_path):
    (tmp_path / "file").write_bytes(b"old")
    macos.error = errno.EIO
    with pytest.raises(OSError, match="Input/output"):
        durable.write_durably(tmp_path / "file", b"new")
    assert macos.syncs == []
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == {"file": b"old"}
