import os
import sys
from pathlib import Path

from raftreg.config.certificates import in_memory
from tests.support.tools import unable


def test_a_key_reaches_no_disk_even_if_python_lacks_memfd_create(monkeypatch):
    if sys.platform != "linux":
        unable("only Linux has files in memory")
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with in_memory(b"key") as name:
        assert Path(name).read_bytes() == b"key"
        assert str(Path(name).readlink()).startswith("/memfd:")
        assert not os.get_inheritable(int(Path(name).name))
