import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from raftreg import digests

USERS = """
from raftreg.mesh.balance.hashing import hash64
from raftreg.mesh.balance.maglev import offset_and_skip
from raftreg.server.history.table import mark_of
from raftreg_agent.checks.external import owner_of
from raftreg_agent.mesh.parts import digest_of
print(hash64("é"), offset_and_skip("a", 65537), mark_of("n", "c"), len(digest_of(b"")), end=" ")
print(*(owner_of(key, "abcde") for key in "12345678"), sep="", end="")
"""


@pytest.mark.parametrize("length", [0, 1, 127, 128, 129, 256, 1000])
def test_a_python_without_blake2_gets_the_same_digests(monkeypatch, length):
    data, sizes = Random(length).randbytes(length), (1, 7, 8, 12, 16, 64)
    native = [digests.blake2b(data, size) for size in sizes]
    monkeypatch.delattr("hashlib.blake2b")
    assert [digests.blake2b(data, size) for size in sizes] == native


@pytest.mark.system
def test_fips_mode_has_the_released_marks_and_placement():
    env = os.environ | {"PYTHONPATH": str(Path(__file__).parent / "old_host" / "fips")}
    printed = subprocess.check_output([sys.executable, "-c", USERS], env=env, text=True)
    assert printed == "14635220546840893743 (10935, 18815) 53956664363688793 24 ccbacbed"
