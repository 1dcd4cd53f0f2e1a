"""A function in a copy of the process: its result, its failures, and what it leaves behind."""

import os
import signal
import socket
import sys

import psutil
import pytest

from raftreg.runtime import forked
from raftreg.runtime.forked import run_forked

pytestmark = pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")


def test_a_long_result_arrives_and_nothing_else_stays():
    def work():
        sys.modules["left_behind"] = sys
        return "ä" * 1_000_000

    me = psutil.Process()
    before = me.num_fds(), me.children(), signal.pthread_sigmask(signal.SIG_BLOCK, [])
    assert run_forked(work) == "ä" * 1_000_000
    assert "left_behind" not in sys.modules
    assert (me.num_fds(), me.children(), signal.pthread_sigmask(signal.SIG_BLOCK, [])) == before


@pytest.mark.parametrize(
    ("work", "message"),
    [
        (lambda: __import__("missing"), "No module named 'missing'"),
        (lambda: "x" * 2**62, "MemoryError"),
        (lambda: os.kill(os.getpid(), signal.SIGKILL), "ended by signal 9"),
        (signal.pause, "ended by signal 14"),
    ],
)
def test_a_copy_that_fails_dies_or_hangs_is_an_error(work, message, monkeypatch):
    if work is signal.pause:
        monkeypatch.setattr(forked, "LIFE_S_MAX", 1)
    with pytest.raises(ChildProcessError, match=message):
        run_forked(work)


def test_a_signal_to_the_copy_does_not_reach_the_loop_of_the_original():
    reader, writer = socket.socketpair()
    with reader, writer:
        writer.setblocking(False)
        handler = signal.signal(signal.SIGTERM, lambda *_: None)
        wakeup = signal.set_wakeup_fd(writer.fileno())
        try:
            assert run_forked(lambda: str(os.kill(os.getpid(), signal.SIGTERM))) == "None"
        finally:
            signal.set_wakeup_fd(wakeup)
            signal.signal(signal.SIGTERM, handler)
        with pytest.raises(BlockingIOError):
            reader.recv(1, socket.MSG_DONTWAIT)
