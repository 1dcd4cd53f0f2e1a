"""The parts of the simulator that decide what is measured."""

import os
import subprocess
import sys
import zlib

import pytest

from bench.fleet.chunks import Chunks
from bench.fleet.fleet import WHOLE_S_MAX
from bench.fleet.hosts import HostRows
from bench.fleet.outcome import Outcome, delay_s
from bench.fleet.slow_clock import ONE_CORE, slow_clock, why_unavailable
from bench.fleet.view import Feed
from bench.scenarios.fleet import summary
from raftreg.core.view.delta import CatalogDelta
from raftreg.runtime.clock import SystemClock
from raftreg.schema.view_frames import deltas_frame, frame, reset_frame
from tests.support.tools import missing

HEAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def _beat(index: int, last_contact_ms: int | None = 0) -> bytes:
    return frame({"kind": "beat", "index": index, "last_contact_ms": last_contact_ms})


def _change(index: int, at_s: float) -> bytes:
    rows = HostRows(0)
    row = rows.check_row(rows.change(at_s))
    return deltas_frame(index, [CatalogDelta(kind="check", node=rows.node.name, row=row)])


@pytest.mark.parametrize("is_packed", [False, True])
def test_a_change_is_timed_at_each_agent(is_packed: bool) -> None:
    chunks, data = Chunks(), _change(6, 1.0) + _change(7, 10.0)
    if is_packed:
        packer = zlib.compressobj(wbits=-zlib.MAX_WBITS)
        data = packer.compress(data) + packer.flush(zlib.Z_FULL_FLUSH)
    else:
        assert chunks.take(data[:-1], 10.1, is_packed=False) is None
    chunks.begin(5.0)
    for now_s in (10.255, 10.255, 10.755):
        chunk = chunks.take(data, now_s, is_packed=is_packed)
        assert chunk is not None
        assert chunk.index == 7
    assert chunks.delays() == {25: 2, 75: 1}
    assert delay_s(chunks.delays(), 0.5, 3) == pytest.approx(0.26)
    assert delay_s(chunks.delays(), 0.99, 4) == WHOLE_S_MAX, "a change has not arrived"


async def test_the_view_gets_only_the_beats_that_it_acts_on() -> None:
    feed = Feed(Chunks(), lambda: None)
    feed.began(HEAD)
    for data in (_beat(1), _beat(2), _change(3, 0.0), _beat(4, None), _beat(5), _beat(6)):
        feed.received(data)
    assert await feed.readany() == _beat(1) + _beat(4, None) + _beat(5)
    assert feed.index == 6


async def test_a_copy_that_is_not_complete_is_not_resumed() -> None:
    feed = Feed(Chunks(), lambda: None)
    feed.began(HEAD)
    feed.received(reset_frame(9, "e"))
    feed.received(_change(9, 0.0))
    assert feed.index == 0
    feed.received(_beat(9))
    assert feed.index == 9


def test_a_process_with_one_core_uses_no_more_cpu_time_than_passes_on_the_slow_clock() -> None:
    if reason := why_unavailable():
        missing(f"a slow clock: {reason}")
    burn = (
        "import time; began, used = time.monotonic(), time.process_time()\n"
        "while time.process_time() - used < 0.1: time.monotonic()\n"
        "print(began, time.monotonic())"
    )
    with slow_clock() as clock:
        clock.set_speed(0.25)
        command = [*ONE_CORE, sys.executable, "-c", burn]
        output = subprocess.check_output(command, env=os.environ | clock.environment)
    first_s, last_s = map(float, output.split())
    # A slower machine only widens these margins.
    assert last_s - first_s >= 0.095
    assert SystemClock.monotonic() - last_s >= 3 * 0.095


def test_a_thread_does_not_spin_on_a_clock_that_is_behind() -> None:
    if reason := why_unavailable():
        missing(f"a slow clock: {reason}")
    wait = (
        "import threading, time; began = time.monotonic()\n"
        "threading.Event().wait(0.01); print(time.monotonic() - began)"
    )
    with slow_clock() as clock:
        clock.set_speed(0.1)
        command = [sys.executable, "-c", wait]
        assert float(subprocess.check_output(command, env=os.environ | clock.environment)) > 0.0005


def test_one_false_death_in_one_run_misses_the_goal() -> None:
    runs = [
        Outcome(event="cut", agents=5000, false_deaths=deaths, figures={"whole_s": whole_s})
        for deaths, whole_s in ((0, 2.0), (1, 9.0), (0, 3.0))
    ]
    _, deaths = summary(runs)
    assert deaths.reached is False
