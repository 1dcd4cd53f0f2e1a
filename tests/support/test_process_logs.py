"""The report of a failed test has the logs of its processes."""

import os
import subprocess
import sys

import pytest

from tests.support.wheel import ROOT

pytestmark = pytest.mark.system

TESTS = """
import os, subprocess, pytest

@pytest.fixture(scope="session")
def server(tmp_path_factory):
    with open(tmp_path_factory.mktemp("server") / "any-name", "w") as log:
        print("of a shared server", file=log, flush=True)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=log):
            yield

def test_passes(server, tmp_path):
    (tmp_path / "log").write_text("of an earlier test")
    os.utime(tmp_path / "log", (1, 1))

def test_fails(server, tmp_path):
    (tmp_path / "agent.log").write_text("of long ago" + " " * 10_000 + "of an ended agent")
    assert False
"""


def test_a_failure_shows_running_and_ended_processes(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)
    options = ("-p", "tests.support.process_logs", "--tb=short", "--basetemp=temporary")
    report = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=tmp_path,
        env={"PATH": os.defpath, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    ).stdout
    assert "of a shared server" in report
    assert "of an ended agent" in report
    assert "of long ago" not in report
    assert "of an earlier test" not in report
