"""A forked command behaves as a command with a real start."""

import os
import signal
import subprocess

import psutil
import pytest

from raftreg_cli.supervise import die_with_parent
from tests.e2e.cluster import raftreg

pytestmark = pytest.mark.system

#: This command waits for its stdin.
READS = raftreg("kv", "put", "key", "-", "--http-addr", "127.0.0.1:1")
REAL = {"PYTHONHASHSEED": "4711"}


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (("version",), "raftreg"),
        (("join", "-", "--dir", "host"), "cut short"),
        (("agent", "--config", "zwölf.toml"), "misspelt"),
        (("nodes",), "ftp://x"),
    ],
)
def test_streams_directory_environment_and_exit_code_are_the_same(arguments, text, tmp_path):
    (tmp_path / "zwölf.toml").write_text("misspelt = 1")

    def run(variables):
        options = {"cwd": tmp_path, "input": "rr1-a", "capture_output": True, "text": True}
        environment = os.environ | {"RAFTREG_HTTP_ADDR": "ftp://x"} | variables
        done = subprocess.run(raftreg(*arguments), env=environment, check=False, **options)
        return done.returncode, done.stdout, done.stderr

    forked = run({})
    assert forked == run(REAL)
    assert text in str(forked)


@pytest.mark.parametrize(
    ("variables", "forks"),
    [({}, True), (REAL, False), pytest.param({}, False, marks=pytest.mark.real_starts)],
)
def test_the_process_is_a_child_of_the_test(variables, forks, pytestconfig):
    options = {"stdin": subprocess.PIPE, "env": os.environ | variables, "start_new_session": True}
    with subprocess.Popen(die_with_parent.command(READS), **options) as child:
        process = psutil.Process(child.pid)
        assert (process.ppid(), os.getsid(child.pid)) == (os.getpid(), child.pid)
        is_forked = "tests.support.fork_server" in process.cmdline()
        assert is_forked == (forks and not pytestconfig.getoption("real_starts"))
        child.kill()
    assert child.returncode == -signal.SIGKILL
