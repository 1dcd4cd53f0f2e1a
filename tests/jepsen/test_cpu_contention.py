"""Too few processors: that is noticed, and what may come of it is not held against raftreg."""

from itertools import accumulate
from pathlib import Path

from jepsen_like import history
from jepsen_like.checkers.mesh import check_mesh
from jepsen_like.checkers.verdict import Valid
from jepsen_like.cpu_contention import BUSY, FREE, CpuContention
from jepsen_like.decide import decide
from jepsen_like.folder import Folder, Run
from jepsen_like.recorder import Recorder
from tests.jepsen.script import S, Script

API = "api@a1"
RUN = Run(
    workload="mesh",
    nemesis="none",
    time_limit_s=10,
    rate=10,
    concurrency=2,
    nodes=3,
    agents=0,
    seed=1,
    started="2026-01-01T00:00:00+00:00",
)


def test_contention_is_noted_until_it_ends(tmp_path: Path) -> None:
    """Short waits are ignored. It ends only after several measurements without any wait."""
    path = tmp_path / "history.jsonl"
    now_s = 0
    waits_s = (0.0, 0.1, 0.9, 0.9, 0.0, 0.0, 0.8, 0.0, 0.0, 0.0, 0.0)
    with Recorder(path, lambda: now_s * S) as recorder:
        cpu_contention = CpuContention(recorder)
        for waited_s in accumulate(waits_s):
            now_s += 1
            cpu_contention.compare({7: "n1"}, {7: int(waited_s * S)})
    events = [(event.f, event.time_ns // S) for event in history.read(path)]
    assert events == [(BUSY, 3), (FREE, 10)]


def _decided(path, method, executed, *, busy, noted_late=False) -> Valid:
    """About a call without an answer."""
    script = Script()
    script.nemesis("ready", {"after_s": 0.1})
    call = {"call": 1, "to": "api", "method": "GET", "answer": 10}
    answer = {"call": 1, "by": API, "version": "v1", "bytes": 10, "intact": True}
    script.ok("call", call, answer, node="shop@a1")
    if busy and not noted_late:
        script.nemesis(BUSY, {"waited_s": {"n1": 0.9}, "of_s": 1.0})
    script.begin("call", {**call, "call": 2, "method": method}, node="shop@a1").fail()
    if busy and noted_late:
        script.at(script.events[-1].time_ns / S + 3)
        script.nemesis(BUSY, {"waited_s": {"harness": 3.0}, "of_s": 4.0})
    script.ok("executed", None, [(1, ""), *[(2, "")] * executed], node=API)
    folder = Folder(path)
    folder.make()
    folder.history.write_bytes(b"".join(map(history.encode, script.events)))
    return decide(folder, RUN, check_mesh).valid


def test_late_calls_on_a_busy_machine_are_unknown(tmp_path: Path) -> None:
    """A call that fails without a reason is an anomaly on an idle machine only."""
    assert _decided(tmp_path / "free", "GET", 0, busy=False) is Valid.FALSE
    assert _decided(tmp_path / "busy", "GET", 0, busy=True) is Valid.UNKNOWN


def test_a_shortage_counts_from_before_its_note(tmp_path: Path) -> None:
    """The harness notes it only when it runs again, which is after the call has failed."""
    assert _decided(tmp_path / "run", "GET", 0, busy=True, noted_late=True) is Valid.UNKNOWN


def test_a_repeated_post_is_always_an_anomaly(tmp_path: Path) -> None:
    """A busy machine is no excuse for it."""
    assert _decided(tmp_path / "run", "POST", 2, busy=True) is Valid.FALSE


def test_a_machine_that_stood_still_is_busy(tmp_path: Path) -> None:
    """No process has waited for a processor then, but the check itself comes late."""
    path = tmp_path / "history.jsonl"
    times_s = [5]
    with Recorder(path, lambda: times_s[-1] * S) as recorder:
        cpu_contention = CpuContention(recorder)
        for now_s in (5, 6, 10):
            times_s.append(now_s)
            cpu_contention.compare({7: "n1"}, {7: 0})
    (event,) = history.read(path)
    assert (event.f, event.value) == (BUSY, {"waited_s": {"harness": 3.0}, "of_s": 4.0})
