"""The verdict of the soak test, and one round of its churn on real processes."""

import asyncio
import contextlib
from types import SimpleNamespace
from xml.etree import ElementTree as ET

import msgspec
import pytest
from click.testing import CliRunner

from bench.soak import load
from bench.soak.__main__ import SAMPLES_FILE, main
from bench.soak.churn import Churn
from bench.soak.samples import measure
from bench.soak.site import Site, Watched
from bench.soak.verdict import JUDGED, MIB, Measure, Sample, judge
from jepsen_like.environment import loopback


def hour(curve=lambda _: 100, of=Measure.MEMORY, done=lambda t: t, failed=0):
    """Return the samples of an hour, in which one value of an agent follows a curve."""
    level = {each: {"agent-1": 100, "server-1": 100, "server-2": 50} for each in Measure}
    return [
        Sample(t, level | {of: {"agent-1": curve(t)}}, {"keys": done(t)}, {"keys": failed})
        for t in range(7, 3600, 7)
    ]


@pytest.mark.parametrize("of", JUDGED)
def test_growth_above_three_percent_fails(of):
    assert not judge(hour(lambda t: MIB * (1 + (t - 1350) / 1800 * 0.029), of)).faults
    assert judge(hour(lambda t: MIB * (1 + (t - 1350) / 1800 * 0.031), of)).faults == [
        f"{of} of agent-1 grew by 3.1%"
    ]


@pytest.mark.parametrize("period_s", [100, 250, 400, 700])
def test_a_sawtooth_passes_in_each_phase_and_hides_no_leak(period_s):
    for phase_s in range(0, period_s, period_s // 10):
        teeth = [100 + 50 * ((t + phase_s) % period_s) / period_s for t in range(3600)]
        leak = [value + t / 1800 * 8 for t, value in enumerate(teeth)]
        assert not judge(hour(teeth.__getitem__)).faults
        assert judge(hour(leak.__getitem__)).faults


@pytest.mark.parametrize("leak", [0, 10])
def test_two_logs_may_drift_into_the_same_phase(leak):
    for period_s in range(240, 300, 10):
        samples = hour()
        for each in samples:
            t = each.at_s
            parts = {"a": t % 230 / 3, "b": t % period_s / 3, "other": 50 + leak * t / 1800}
            each.values[Measure.DATA] = {f"agent-1/{k}": MIB * it for k, it in parts.items()}
        assert bool(judge(samples).faults) is bool(leak)


@pytest.mark.parametrize(("kib", "fails"), [(9, False), (11, True)])
def test_a_small_data_directory_may_vary_by_ten_kibibytes(kib, fails):
    samples = hour(lambda t: 1024 * (100 + kib * (t > 1800)), Measure.DATA)
    assert bool(judge(samples).faults) is fails


def test_warming_up_and_a_burst_pass_but_a_burst_hides_no_leak():
    assert not judge(hour(lambda t: min(t, 900))).faults
    assert not judge(hour(lambda t: 100 + 50 * (3000 < t < 3030))).faults
    assert judge(hour(lambda t: 100 + t / 300 + 50 * (1000 < t < 1030))).faults


def test_pages_that_the_kernel_takes_still_count():
    sizes = (SimpleNamespace(rss=r, shared=f, swap=s) for r, f, s in ((100, 20, 0), (90, 15, 7)))
    watched = Watched(SimpleNamespace(memory_full_info=sizes.__next__))
    assert [watched.memory_bytes(), watched.memory_bytes()] == [100, 102]


def test_descriptors_may_move_between_servers():
    samples = hour()
    for each in samples[300:]:
        each.values[Measure.DESCRIPTORS] = {"agent-1": 100, "server-1": 50, "server-2": 100}
    assert not judge(samples).faults


@pytest.mark.parametrize(
    ("given", "fault"),
    [
        ({"curve": lambda t: 80 * MIB if t == 7 else MIB}, "agent-1 reached 80.0 MiB"),
        ({"done": lambda t: min(t, 3000)}, "keys: the churn was not steady"),
        ({"done": lambda _: 0}, "keys: the churn was not steady"),
        ({"failed": 200}, "keys: 200 of"),
    ],
)
def test_level_curves_are_not_enough(given, fault):
    (found,) = judge(hour(**given)).faults
    assert found.startswith(fault)


def test_missing_samples_fail():
    samples = hour()
    assert judge([]).faults == judge(samples[:9]).faults != []
    for each in samples[300:]:
        each.values[Measure.MEMORY] = {}
    assert judge(samples).faults == ["agent-1 has ended", "memory of agent-1: too few samples"]


@pytest.mark.parametrize(("curve", "code"), [(lambda _: 1, 0), (lambda t: t, 1)])
def test_a_run_is_judged_and_drawn_while_it_writes(tmp_path, curve, code):
    lines = msgspec.json.Encoder().encode_lines(hour(curve))
    (tmp_path / SAMPLES_FILE).write_bytes(lines[:-9])
    assert CliRunner().invoke(main, ["--judge", str(tmp_path)]).exit_code == code
    assert len(ET.parse(tmp_path / "soak.svg").findall(".//{*}polyline")) == 3 * len(Measure) - 2


async def test_a_failed_deletion_is_repeated_and_the_live_size_stays():
    live, errors = set(), [OSError(), OSError()]

    async def step(number, undo):
        async def delete():
            if errors:
                raise errors.pop()
            live.remove(number)

        live.add(number)
        undo.append(delete)

    churn = Churn(step, 0.0, live=2)
    for number in range(10):
        await churn.take_step(number)
    assert (live, churn.done, churn.failed) == ({7, 8, 9}, 8, 2)


@pytest.mark.timeout(240)
async def test_each_kind_of_churn_works_and_each_process_is_measured(tmp_path, monkeypatch):
    monkeypatch.setattr(load, "WAVE_CONNECTIONS", 2)
    monkeypatch.setattr(load, "RELEASE_INSTANCES", 2)
    async with contextlib.AsyncExitStack() as stack:
        site = Site(tmp_path, stack.enter_context(loopback.claimed()), stack)
        await site.start()
        steps = load.Load(site)
        stack.callback(steps.close)
        kinds = steps.kinds()
        for number in range(2):
            await asyncio.gather(*(kind.take_step(number) for kind in kinds))
        assert [kind.name for kind in kinds if kind.done != 2] == []
        sample = Sample(0, await measure(site), {}, {})
    assert [sum(map(bool, sample.totals(each).values())) for each in JUDGED] == [9, 9, 7, 1, 5]
