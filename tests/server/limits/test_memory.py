"""The memory that a server may use, and the quota that follows from it."""

import pytest

from raftreg.config.processes import QUOTA_BYTES_DEFAULT
from raftreg.server.limits import memory
from raftreg.server.limits.quota import Quota
from raftreg.server.machine import RegistryMachine


@pytest.mark.parametrize(
    ("groups", "files"),
    [
        ("0::/", {"memory.max": "1000\n"}),
        ("0::/a/b", {"a/b/memory.max": "max\n", "a/memory.max": "1000\n", "memory.max": "2000"}),
        ("5:cpu:/a\n4:memory:/docker/hidden\n0::/", {"memory/memory.limit_in_bytes": "1000\n"}),
    ],
)
def test_the_lowest_limit_of_the_control_groups_counts(tmp_path, groups, files):
    assert memory.usable_bytes(tmp_path) > 2000
    files = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (files | {"proc/self/cgroup": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert memory.usable_bytes(tmp_path) == 1000


@pytest.mark.parametrize(("memory_mib", "store_mib"), [(256, 32), (600, 200), (8192, 512)])
def test_only_the_default_quota_heeds_the_memory(monkeypatch, memory_mib, store_mib):
    monkeypatch.setattr(memory, "usable_bytes", lambda: memory_mib << 20)
    assert Quota(RegistryMachine(), QUOTA_BYTES_DEFAULT).quota_bytes == store_mib << 20
    assert Quota(RegistryMachine(), 400 << 20).quota_bytes == 400 << 20
