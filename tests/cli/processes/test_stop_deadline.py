"""A long-running process ends after SIGTERM, whatever is stuck in it."""

import json
import subprocess
import sys

import pytest

from tests.support.waiting import LIMIT_S

_PROGRAM = """
import asyncio, atexit, ctypes, os, signal, threading
from raftreg_agent.process.stopping import begin_stop
from raftreg_cli.processes import logs, process

def terminate():
    os.kill(os.getpid(), signal.SIGTERM)

def stuck():
    threading.Event().wait()

async def waits_for_ever(stop):
    terminate()
    await stop.wait()
    await asyncio.Event().wait()

async def leaves_and_waits(stop):
    begin_stop()
    await asyncio.Event().wait()

async def blocks_the_loop(stop):
    threading.Thread(target=terminate).start()
    stuck()

async def leaves_a_job(stop):
    asyncio.get_running_loop().run_in_executor(None, stuck)

async def leaves_a_thread(stop):
    threading.Thread(target=stuck).start()

async def holds_the_interpreter(stop):
    begin_stop()
    ctypes.PyDLL(None).sleep(3600)

async def fills_its_log(stop):
    os.dup2(os.pipe()[1], 2)
    terminate()
    os.write(2, bytes(10_000_000))

async def ends(stop):
    threading.Thread(target=terminate).start()
    await stop.wait()

async def is_signalled_at_its_exit(stop):
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        atexit.register(os.kill, os.getpid(), number)

async def main():
    with process.stop_on_signals(print) as stop:
        await {case}(stop)

logs.configure("json", "info")
process.run(main(), stays=True, stop_s={stop_s})
"""


def _run(case: str, stop_s: float = 0.1) -> subprocess.CompletedProcess[str]:
    program = _PROGRAM.format(case=case, stop_s=stop_s)
    return subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )


@pytest.mark.parametrize(
    ("case", "field", "place"),
    [
        ("waits_for_ever", "tasks", "waits_for_ever"),
        ("leaves_and_waits", "tasks", "leaves_and_waits"),
        ("blocks_the_loop", "threads", "stuck"),
        ("leaves_a_job", "threads", "stuck"),
        ("leaves_a_thread", "threads", "stuck"),
    ],
)
def test_a_stuck_process_says_where_and_exits(case: str, field: str, place: str) -> None:
    ran = _run(case)
    line = json.loads(ran.stderr)
    assert (ran.returncode, line["event"]) == (1, "stop_timed_out")
    assert any(place in entry for entry in line[field])


@pytest.mark.parametrize("case", ["holds_the_interpreter", "fills_its_log"])
def test_a_process_that_cannot_log_exits_too(case: str) -> None:
    assert _run(case).returncode == 1


@pytest.mark.parametrize("case", ["ends", "is_signalled_at_its_exit"])
def test_an_orderly_stop_is_not_touched(case: str) -> None:
    ran = _run(case, stop_s=2 * LIMIT_S)
    assert (ran.returncode, ran.stderr) == (0, "")
