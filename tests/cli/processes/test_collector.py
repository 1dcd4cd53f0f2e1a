"""A server's garbage collector skips old objects, and still frees their cycles in the end."""

from __future__ import annotations

import subprocess
import sys

import pytest

#: Runs in a process of its own: the tests have frozen objects too.
_PROGRAM = """
import gc, itertools, sys, weakref
from raftreg_cli.processes.collector import THAW_EVERY_S, ShortCollections

pause_s, leads, now_s = float(sys.argv[1]), sys.argv[2] == "leader", 0.0
gc.freeze()
collections = ShortCollections(lambda: now_s, itertools.count(0.0, pause_s).__next__)
collections.leads = leads

class Cycle:
    def __init__(self):
        self.next = self

with collections.installed():
    cycle = Cycle()
    seen = weakref.ref(cycle)
    many = [[] for _ in range(2 * gc.get_freeze_count())]
    gc.collect()
    del cycle
    for now_s in (0.0, THAW_EVERY_S):
        gc.collect()
        gc.collect()
        print("freed" if seen() is None else "kept")
"""


@pytest.mark.parametrize(
    ("pause_s", "role", "expected"),
    [
        (0.001, "leader", ["freed", "freed"]),
        (1.0, "follower", ["kept", "freed"]),
        (1.0, "leader", ["kept", "kept"]),
    ],
)
def test_when_an_old_cycle_is_freed(pause_s: float, role: str, expected: list[str]) -> None:
    command = [sys.executable, "-c", _PROGRAM, str(pause_s), role]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert output.split() == expected
