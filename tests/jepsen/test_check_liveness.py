"""Deaths of hosts: how they are recorded, and which of them are anomalies."""

import itertools
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from jepsen_like import history
from jepsen_like.checkers.liveness import LEASE_S, LIVENESS, MARGIN_S, START_S, check_liveness
from jepsen_like.checkers.verdict import Valid
from jepsen_like.client import Client, NoResponse, Response
from jepsen_like.cpu_contention import BUSY, FREE
from jepsen_like.decide import decide
from jepsen_like.folder import Folder
from jepsen_like.liveness import LivenessWatch
from jepsen_like.recorder import Recorder
from raftreg.config.processes import AgentSettings
from tests.jepsen.script import S, Script
from tests.jepsen.test_run_parts import RUN, fine

ALIVE = {"alive": True, "index": 1}
DEAD = {"alive": False, "index": 2}
BACK = {"alive": True, "index": 3}
HEALED_S = 20


def read(script: Script, at_s: float, a1: Any, *, gap_s: float = 0.2, last: bool = False) -> int:
    """Add a read in which a2 is alive; `a1` is None for a host that was removed."""
    script.at(at_s)
    hosts = {"a2": ALIVE} | ({} if a1 is None else {"a1": a1})
    value = {"hosts": hosts, "unchanged_ns": int((at_s - gap_s) * S), "last": last}
    return script.nemesis(LIVENESS, value)


def after(fault: str = "", facts: Any = None) -> Script:
    """Return a history in which both hosts are alive, and a fault lasts until `HEALED_S`."""
    script = Script()
    read(script, 1, ALIVE)
    if fault:
        script.nemesis(f"start-{fault}")
        script.nemesis(f"start-{fault}", facts)
        script.at(HEALED_S)
        script.nemesis(f"stop-{fault}", {"acted": True})
    return script


def judged(script: Script, at_s: float, a1: Any = DEAD, gap_s: float = 0.2) -> Valid:
    """Return the verdict on a history that ends with this state of a1."""
    read(script, at_s, a1, gap_s=gap_s, last=True)
    return check_liveness(script.events).valid


def test_the_margin_follows_the_lease_of_the_agents() -> None:
    """The checker can't import the setting."""
    assert AgentSettings().lease_ttl_s == LEASE_S


def test_a_delay_excuses_no_death() -> None:
    assert judged(after("delay", {"delay_s": 0.15}), HEALED_S + 1) is Valid.FALSE


def test_hosts_that_stay_alive_are_valid() -> None:
    """A fault need not lead to a death."""
    assert judged(after("pause-agent", {"paused": "a1"}), 30, ALIVE) is Valid.TRUE


@pytest.mark.parametrize(
    ("state", "word"), [(DEAD, "declared dead"), (BACK, "declared dead"), (None, "removed")]
)
def test_a_death_without_a_fault_is_an_anomaly(state: Any, word: str) -> None:
    """So are a death between two reads, and a removal."""
    script = after()
    shown = read(script, 10, state, last=True)
    (anomaly,) = check_liveness(script.events).anomalies
    assert (anomaly.kind, anomaly.events) == ("false-death", (0, shown))
    assert anomaly.message.startswith(f"a1 was {word} between 9.8 and 10.0 s")


@pytest.mark.parametrize(
    ("fault", "facts", "excused_s"),
    [
        ("pause-agent", {"paused": "a1"}, MARGIN_S),
        ("partition-host", {"sides": [["a1"], ["n1", "n2"]]}, MARGIN_S),
        ("loss", {"loss": 0.3}, MARGIN_S),
        ("move-servers", {"moved": {}}, MARGIN_S),
        ("kill-agent", {"killed": {"a1": 7}}, MARGIN_S + START_S),
        ("replace-servers", {"restarted": "a1"}, MARGIN_S + START_S),
    ],
)
def test_a_hindrance_excuses_deaths_within_the_margin(
    fault: str, facts: Any, excused_s: float
) -> None:
    """A killed agent also gets time to start."""
    assert judged(after(fault, facts), HEALED_S + excused_s) is Valid.TRUE
    assert judged(after(fault, facts), HEALED_S + excused_s + 0.5) is Valid.FALSE


@pytest.mark.parametrize(
    ("fault", "facts"),
    [
        ("kill-all", {"killed": {"n1": 7, "n2": 8, "n3": 9}}),
        ("partition-leader", {"sides": [["n1"], ["n2", "n3"]]}),
        ("partition-server", {"server": "n1"}),
        ("partition-services", {"apart": [["a1"], ["a2"]]}),
        ("kill-sidecar", {"killed": {"api-proxy@a1": 7}}),
        ("pause-agent", {"paused": "a2"}),
    ],
)
def test_faults_of_others_are_no_excuse(fault: str, facts: Any) -> None:
    """The agent ran, and reached every server that could let its lease end."""
    assert judged(after(fault, facts), HEALED_S + 1) is Valid.FALSE


def test_a_later_fault_is_no_excuse() -> None:
    """The host was dead before."""
    script = after()
    read(script, 5, DEAD)
    script.nemesis("start-pause-agent", {"paused": "a1"})
    assert judged(script, 10) is Valid.FALSE


def test_a_death_that_is_seen_late_may_have_been_early() -> None:
    """No read succeeded since the fault."""
    assert judged(after("pause-agent", {"paused": "a1"}), 60, gap_s=45) is Valid.TRUE


def test_deaths_and_returns_are_counted() -> None:
    """The time of a return counts from the healing."""
    script = after("pause-agent", {"paused": "a1"})
    read(script, HEALED_S, DEAD)
    read(script, HEALED_S + 7, BACK, last=True)
    verdict = check_liveness(script.events)
    assert (verdict.valid, verdict.figures) == (Valid.TRUE, {"deaths": 1, "return_s_max": 7.0})


def test_without_a_last_read_of_hosts_it_is_unknown() -> None:
    """A death may have been missed."""
    assert check_liveness(after().events).valid is Valid.UNKNOWN
    script = Script()
    script.nemesis(LIVENESS, {"hosts": {}, "last": True})
    assert check_liveness(script.events).valid is Valid.UNKNOWN


@pytest.mark.parametrize(("busy_s", "valid"), [(18, Valid.UNKNOWN), (2, Valid.FALSE)])
def test_a_death_on_a_busy_machine_is_unknown(tmp_path: Path, busy_s: float, valid: Valid) -> None:
    """A lack of processors that was over long before explains nothing."""
    script = after()
    script.at(busy_s)
    script.nemesis(BUSY, {"waited_s": {"a1": 0.9}, "of_s": 1.0})
    script.nemesis(FREE)
    read(script, 20, DEAD, last=True)
    folder = Folder(tmp_path / "run")
    folder.make()
    folder.history.write_bytes(b"".join(map(history.encode, script.events)))
    verdicts = decide(folder, msgspec.structs.replace(RUN, agents=2), fine).verdicts
    assert [verdict.valid for verdict in verdicts if verdict.checker == LIVENESS] == [valid]


async def test_the_watch_notes_changes_and_leaves_a_silent_server(tmp_path: Path) -> None:
    """Checks of servers are left out, and a note tells when the read before it began."""
    indexes, asked = iter([1, 1, 3, 3]), list[str]()

    async def request(server: str, *_: object, **__: object) -> Response:
        asked.append(server)
        if server == "n1":
            raise NoResponse
        index = next(indexes)
        rows = [{"Node": name, "Status": "passing", "ModifyIndex": index} for name in ("a1", "n1")]
        return Response(200, {}, msgspec.json.encode(rows))

    path, client = tmp_path / "history.jsonl", cast(Client, SimpleNamespace(request=request))
    with Recorder(path, lambda: len(asked)) as recorder:
        watch = LivenessWatch(client, ["n1", "n2"], ["a1"], recorder)
        for last in (False, False, False, True):
            await watch.read(last=last)
    assert asked == ["n1", *itertools.repeat("n2", 4)]
    assert [event.value for event in history.read(path)] == [
        {"hosts": {"a1": ALIVE}, "unchanged_ns": 0, "last": False},
        {"hosts": {"a1": BACK}, "unchanged_ns": 2, "last": False},
        {"hosts": {"a1": BACK}, "unchanged_ns": 3, "last": True},
    ]
