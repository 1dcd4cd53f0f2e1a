import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from bench import machine


@pytest.mark.parametrize(
    ("kind", "task", "named"),
    [
        ("xfs", None, "xfs"),
        ("ext4", "<none>\n", "ext4 without a journal"),
        ("ext4", "412\n", "ext4 with a journal"),
        ("ext4", None, "ext4 (journal unknown)"),
    ],
)
def test_the_file_system_is_that_of_the_nearest_mount(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, task: str | None, named: str
) -> None:
    mounts = {"/": "overlay", str(tmp_path.resolve()): kind, f"{tmp_path}/da": "tmpfs"}
    partitions = [SimpleNamespace(mountpoint=at, fstype=each) for at, each in mounts.items()]
    monkeypatch.setattr(machine.psutil, "disk_partitions", lambda **_: partitions)
    monkeypatch.setattr(machine, "_SYSFS", tmp_path)
    for folder in ("data", "dev/block", "fs/ext4/vdb"):
        (tmp_path / folder).mkdir(parents=True)
    device = tmp_path.stat().st_dev
    (tmp_path / f"dev/block/{os.major(device)}:{os.minor(device)}").symlink_to("../../devices/vdb")
    if task is not None:
        (tmp_path / "fs/ext4/vdb/journal_task").write_text(task)
    assert machine.describe(tmp_path / "data")["file system"] == named
