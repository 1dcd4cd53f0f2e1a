"""A reader of standard error that stalls stops no process."""

import json
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.support.waiting import LIMIT_S

pytestmark = pytest.mark.system

LINES = 1000
_PROGRAM = f"""
import os, signal, sys, structlog
from raftreg_cli.processes import logs

signal.alarm({int(LIMIT_S)})
os.set_blocking(2, sys.argv[1] == "True")
logs.configure("json", "error")
for number in range({LINES}):
    structlog.get_logger().error("line", number=number, text="x" * 2000)
print("done", flush=True)
sys.stdin.read()
sys.exit("Error: the last words")
"""


@contextmanager
def _flooded(*, blocking=True):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    command = [sys.executable, "-c", _PROGRAM, str(blocking)]
    with subprocess.Popen(command, text=True, **pipes) as process:
        assert process.stdout.readline() == "done\n"
        yield process


@pytest.mark.parametrize("blocking", [True, False])
def test_a_reader_that_returns_gets_the_last_lines_and_the_number_of_the_others(blocking):
    with _flooded(blocking=blocking) as process:
        *lines, last = process.communicate()[1].splitlines()
    assert last == "Error: the last words"
    expected = 0
    for line in map(json.loads, lines):
        assert line["event"] == "log_lines_dropped" or line["number"] == expected
        expected += line.get("count", 1)
    assert len(lines) < expected == LINES


@pytest.mark.parametrize("reader", ["stalled", "gone"])
def test_the_exit_does_not_wait_for_the_reader(reader):
    with _flooded() as process:
        if reader == "gone":
            process.stderr.close()
        process.stdin.close()
        assert process.wait() == 1
