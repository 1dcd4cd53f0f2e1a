"""Workloads, each against a real server: the truth is found valid, and lies are found out."""

import re
from pathlib import Path

import pytest

import jepsen_like.checkers.answers
import jepsen_like.checkers.catalog
import jepsen_like.checkers.mesh
import jepsen_like.workloads.answers
import jepsen_like.workloads.catalog
import jepsen_like.workloads.mesh
from jepsen_like.checkers.verdict import Valid
from jepsen_like.client import Response
from jepsen_like.workloads import SIMULATED, WORKLOADS
from jepsen_like.workloads.base import Workload
from jepsen_like.workloads.mesh import Mesh
from jepsen_like.workloads.once import ROWS
from jepsen_like.workloads.watch import Watch
from tests.jepsen import lying
from tests.jepsen.lying import Call, LyingClient
from tests.jepsen.workload_rig import verdict_of

pytestmark = pytest.mark.usefixtures("virtual_time")

_SETTLING = (
    jepsen_like.checkers.answers,
    jepsen_like.checkers.catalog,
    jepsen_like.workloads.answers,
    jepsen_like.workloads.catalog,
)
_MESH = (jepsen_like.checkers.mesh, jepsen_like.workloads.mesh)


@pytest.fixture(autouse=True)
def _settle_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """A registry without faults has nothing to settle."""
    for module in (*_SETTLING, *_MESH):
        monkeypatch.setattr(module, "SETTLE_S", 0.5)
    for module in _MESH:
        monkeypatch.setattr(module, "RECOVERY_S", 0.5)
    monkeypatch.setattr(jepsen_like.workloads.mesh, "SETTLED_MARGIN_S", 0.2)
    for module in _SETTLING[2:]:
        monkeypatch.setattr(module, "SETTLED_MARGIN_S", 0.2)
        monkeypatch.setattr(module, "FINAL_PAUSE_S", 0.02)


@pytest.mark.parametrize("name", SIMULATED)
async def test_a_correct_registry_is_valid(name: str, tmp_path: Path) -> None:
    """Without faults, every workload gives a history that its checker accepts.

    The workload with a mesh is in `test_run`.
    """
    verdict = await verdict_of(_made(name), tmp_path)
    assert (verdict.valid, verdict.anomalies, verdict.why_unknown) == (Valid.TRUE, (), "")


class ForgetsNamesOfRows(lying.ForgetsNames):
    """Leaves all requests alone except writes of keys without a condition."""

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        return await (super().answer(call) if ROWS in call.path else call.through(self.client))


def _made(name: str) -> Workload:
    """A workload by its name; watchers are not left waiting at the end."""
    if name == "mesh":
        return Mesh(tries=2)
    return Watch(waits_s=(1,)) if name == "watch" else WORKLOADS[name]()


def _is_look(call: Call) -> bool:
    return call.path.startswith("/v1/health/service/")


def _is_watch(call: Call) -> bool:
    return "index" in call.params


class Ageless(LyingClient):
    """Agents do not tell how old their answers are."""

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        answer = await call.through(self.client)
        self.lies += 1
        hidden = {"x-consul-lastcontact", "age"}
        kept = {name: value for name, value in answer.headers.items() if name not in hidden}
        return Response(answer.status, kept, answer.body)


class Blind(LyingClient):
    """DNS forgets a record now and then."""

    async def resolve(self, node: str, name: str, kind: str, timeout_s: float = 2.0) -> list[str]:
        """See `Client.resolve`."""
        records = await super().resolve(node, name, kind, timeout_s)
        self.lies += bool(records)
        return records[1:]


class CallsTwice(LyingClient):
    """Sends a POST to a service a second time."""

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        if call.method == "POST" and call.path.startswith("/call/") and self.sometimes(0.5):
            self.lies += 1
            await call.through(self.client)
        return await call.through(self.client)


class CrossesAnswers(LyingClient):
    """Gives an answer of a service to the next one who calls."""

    _last: Response | None = None

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        answer = await call.through(self.client)
        if not call.path.startswith("/call/") or answer.status != 200:
            return answer
        last, self._last = self._last, answer
        if last is None or not self.sometimes(0.5):
            return answer
        self.lies += 1
        return last


_WithoutNewest = lying.edits("WithoutNewest", _is_watch, lying.without_newest)
_WithoutKey = lying.edits("WithoutKey", lambda call: "keys" in call.params, lying.without_one)
_WithoutOne = lying.edits("WithoutOne", _is_look, lying.without_one)
_LosesFrames = lying.edits_frames(
    "LosesFrames", lambda frame, rng: b"" if rng.randrange(3) == 0 else frame
)
_RepeatsFrames = lying.edits_frames(
    "RepeatsFrames", lambda frame, rng: frame * rng.choice((1, 1, 2))
)


@pytest.mark.parametrize(
    ("name", "lie", "kinds"),
    [
        ("register", lying.DropsWrites, "not-linearizable"),
        ("register", lying.AnswersLate, "not-linearizable"),
        ("set", lying.DropsWrites, "lost-element"),
        ("set-keys", _WithoutKey, "lost-element|stale-read"),
        ("set-keys", lying.DropsWrites, "lost-element"),
        ("append", lying.DropsWrites, "lost-append"),
        ("append", lying.AnswersLate, "G.*-realtime"),
        ("unique", lying.DropsWrites, "id-twice"),
        ("bank", lying.DropsWrites, "wrong-balance"),
        ("bank", lying.AnswersLate, "wrong-balance"),
        ("lock", lying.Unfenced, "stale-token"),
        ("lock", lying.LocksForAll, "token-twice"),
        ("watch", _WithoutNewest, "watch-lost"),
        ("watch", lying.AnswersLate, "watch-twice"),
        ("watch", _LosesFrames, "watch-lost"),
        ("watch", _RepeatsFrames, "watch-twice"),
        ("catalog", lying.DropsWrites, "diverged|stale-look"),
        ("catalog", _WithoutOne, "diverged|stale-look"),
        ("catalog", Blind, "diverged"),
        ("answers", _WithoutOne, "forgotten"),
        ("answers", Ageless, "no-age"),
        ("answers", Blind, "forgotten"),
        ("once", lying.WritesTwice, "applied-twice"),
        ("once", lying.ForgetsNames, "applied-twice"),
        ("once", ForgetsNamesOfRows, "applied-twice"),
        ("once", lying.DropsWrites, "lost"),
        ("tokens", lying.AnswersLate, "not-linearizable"),
        ("mesh", CallsTwice, "executed-twice"),
        ("mesh", CrossesAnswers, "wrong-answer"),
    ],
)
async def test_a_wrong_response_is_found(
    name: str, lie: type[LyingClient], kinds: str, tmp_path: Path
) -> None:
    """The verdict is FALSE, with an anomaly that describes it."""
    # What a lock's lies leave behind needs no waiting until the sessions have ended.
    verdict = await verdict_of(_made(name), tmp_path, lie, final=name != "lock")
    found = {anomaly.kind for anomaly in verdict.anomalies}
    assert verdict.valid is Valid.FALSE, verdict
    assert any(re.fullmatch(kinds, kind) for kind in found), found
