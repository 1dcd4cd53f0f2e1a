"""The checker of calls through the mesh: what must not be is found, and what may be is not."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from jepsen_like.checkers.mesh import FAILED_FEW, check_mesh
from jepsen_like.checkers.verdict import Valid
from jepsen_like.mesh.content import content
from tests.jepsen.script import Script

SHOP, GUEST = "shop@a1", "guest@a3"
INSTANCES = ("api@a1", "api@a2", "api@a3")


class Calls(Script):
    """A script in which each call is executed by the instance that answers, unless it says else."""

    def __init__(self) -> None:
        super().__init__()
        self.journals: dict[str, list[tuple[int, str]]] = {name: [] for name in INSTANCES}
        self.made = 0

    def call(
        self,
        by: str = "api@a1",
        *,
        caller: str = SHOP,
        ends: str = "ok",
        also: tuple[str, ...] = (),
        told: dict[str, Any] | None = None,
        **asked: Any,
    ) -> None:
        """A call; `also` executed it, too."""
        self.made += 1
        number = self.made
        value = {"call": number, "to": "api", "method": "GET", "answer": 10, **asked}
        opened = self.begin("call", value, node=caller)
        for name in (*((by,) if ends == "ok" and by else ()), *also):
            self.journals[name].append((number, ""))
        answer = {"call": number, "by": by, "version": "v1", "bytes": 10, "intact": True}
        if ends == "ok":
            opened.ok(answer | (told or {}) if by else {"denied": True})
        else:
            getattr(opened, ends)()

    def settle(self) -> None:
        """Much time passes."""
        self.at(len(self.events) + 10_000 + self._now_ns / 1e9)

    @contextmanager
    def fault(self, name: str, **facts: Any) -> Iterator[None]:
        """One is in force."""
        self.nemesis(f"start-{name}")
        self.nemesis(f"start-{name}", facts)
        yield
        self.nemesis(f"stop-{name}", {"acted": True})

    def kinds(self) -> set[str]:
        """The kinds of what is found once the journals were read."""
        for name, rows in self.journals.items():
            self.ok("executed", None, rows, node=name)
        verdict = check_mesh(self.events)
        assert verdict.valid is (Valid.FALSE if verdict.anomalies else Valid.TRUE)
        return {anomaly.kind for anomaly in verdict.anomalies}


def test_calls_that_go_well_are_valid() -> None:
    """GETs may be executed twice, and what has no answer may have been executed."""
    script = Calls()
    script.call(also=("api@a2",))
    script.call(method="POST")
    script.call(method="POST", ends="info", also=("api@a3",))
    script.call(method="POST", ends="fail")
    script.call(ends="fail", hasty=True)
    assert script.kinds() == set()


@pytest.mark.parametrize(
    ("call", "kind"),
    [
        ({"method": "POST", "also": ("api@a2",)}, "executed-twice"),
        ({"method": "POST", "ends": "info", "also": ("api@a2", "api@a2")}, "executed-twice"),
        ({"method": "POST", "ends": "fail", "also": ("api@a2",)}, "executed-though-refused"),
        ({"told": {"by": "api@a2"}}, "not-executed"),
        ({"told": {"call": 77}}, "wrong-answer"),
        ({"told": {"bytes": 9}}, "wrong-answer"),
        ({"told": {"intact": False}}, "wrong-answer"),
        ({"ends": "fail"}, "failed"),
        ({"by": ""}, "kept-out"),
    ],
)
def test_a_call_that_went_wrong_is_found(call: dict[str, Any], kind: str) -> None:
    """Each in its own way."""
    script = Calls()
    script.call()
    script.call(**call)
    assert script.kinds() == {kind}


def test_journals_are_compared_with_the_calls() -> None:
    """Unknown and damaged calls are anomalies. Those before the first call are ignored."""
    script = Calls()
    script.call()
    script.journals["api@a1"] += [(0, ""), (99, ""), (1, "the request's body is another")]
    assert script.kinds() == {"phantom", "garbled"}


def test_without_journals_nothing_is_known() -> None:
    """Nor when they were read before the last call."""
    script = Calls()
    script.call()
    script.call("")
    assert check_mesh(script.events).valid is Valid.UNKNOWN
    script = Calls()
    script.call()
    assert script.kinds() == set()
    script.call()
    assert check_mesh(script.events).valid is Valid.UNKNOWN


def test_a_denial_holds_after_some_time() -> None:
    """Soon after the write both results are right, later only the denial is."""
    script = Calls()
    script.ok("intend", {"caller": "guest", "allow": False})
    script.call(caller=GUEST)
    script.call("", caller=GUEST)
    script.settle()
    script.call(caller=SHOP)
    script.call("", caller=GUEST)
    assert script.kinds() == set()
    with script.fault("kill-all"):
        script.call(caller=GUEST)
    assert script.kinds() == {"let-in"}


def test_a_denial_must_have_had_a_chance_to_arrive() -> None:
    """Hosts that the change could not reach are excused. A caller may have been allowed again."""
    script = Calls()
    with script.fault("pause-agent", only=["a2"]):
        script.ok("intend", {"caller": "guest", "allow": False})
        script.settle()
        script.call("api@a2", caller=GUEST)
        assert script.kinds() == set()
        script.call("api@a1", caller=GUEST)
        assert script.kinds() == {"let-in"}
    script = Calls()
    script.ok("intend", {"caller": "guest", "allow": False})
    script.settle()
    script.ok("intend", {"caller": "guest", "allow": True})
    script.call("", caller=GUEST)
    assert script.kinds() == set()
    script.settle()
    script.call("", caller=GUEST)
    assert script.kinds() == {"kept-out"}


def test_an_abandoned_request_may_be_executed_later() -> None:
    """Another instance has denied the call meanwhile, and the caller was allowed since."""
    script = Calls()
    script.ok("intend", {"caller": "guest", "allow": False})
    script.settle()
    script.call("", caller=GUEST, also=("api@a2",))
    assert script.kinds() == {"let-in"}
    script.ok("intend", {"caller": "guest", "allow": True})
    assert script.kinds() == set()


def test_a_write_of_unknown_outcome_is_over_with_the_next() -> None:
    """Until then either may be in force."""
    script = Calls()
    script.ok("intend", {"caller": "guest", "allow": False})
    script.settle()
    script.begin("intend", {"caller": "guest", "allow": True}).info()
    script.settle()
    script.call(caller=GUEST)
    assert script.kinds() == set()
    script.ok("intend", {"caller": "guest", "allow": False})
    script.settle()
    script.call(caller=GUEST)
    assert script.kinds() == {"let-in"}


def test_calls_go_by_the_split() -> None:
    """To a version with a weight, once that has settled."""
    script = Calls()
    script.ok("split", {"v1": 0, "v2": 100})
    script.call(to="edition")
    script.settle()
    script.call(to="edition", told={"version": "v2"})
    assert script.kinds() == set()
    script.call(to="edition")
    assert script.kinds() == {"wrong-version"}


def test_an_instance_that_left_is_not_called() -> None:
    """Until it is back."""
    script = Calls()
    script.ok("member", {"there": False}, key="api@a1")
    script.call("api@a1")
    script.settle()
    script.call("api@a2")
    script.begin("member", {"there": True}, key="api@a1").info()
    script.call("api@a1")
    assert script.kinds() == set()
    script.ok("member", {"there": False}, key="api@a1")
    script.settle()
    script.call("api@a1")
    assert script.kinds() == {"called-though-gone"}


def test_a_split_needs_an_instance_of_each_version() -> None:
    """If there is one, calls to "edition" are counted, too."""
    for weights, kinds in (({"v1": 100, "v2": 0}, {"many-failed"}), ({"v1": 1, "v2": 1}, set())):
        script = Calls()
        script.call()
        script.call("api@a2", told={"version": "v2"})
        script.ok("split", weights)
        script.settle()
        with script.fault("kill-instance", only=["api@a2"]):
            for _ in range(FAILED_FEW + 1):
                script.call(ends="fail", to="edition")
        assert script.kinds() == kinds


@pytest.mark.parametrize(
    ("name", "facts", "caller", "excused"),
    [
        ("kill-all", {"killed": {"n1": 5}}, SHOP, False),
        ("kill-agent", {"only": ["a1"]}, SHOP, False),
        ("rewrite-settings", {"only": []}, SHOP, False),
        ("kill-instance", {"only": ["api@a2"]}, SHOP, True),
        ("kill-host", {"only": ["a1", "shop@a1"]}, SHOP, True),
        ("partition-services", {"apart": [["a1"], ["a2", "a3"]]}, SHOP, True),
        ("partition-services", {"apart": [["a2"], ["a1", "a3"]]}, GUEST, True),
        ("loss", {"loss": 0.1}, SHOP, True),
    ],
)
def test_a_fault_excuses_only_affected_calls(
    name: str, facts: dict[str, Any], caller: str, *, excused: bool
) -> None:
    """A missing registry excuses no failed call. A missing instance excuses a few."""
    script = Calls()
    script.call()
    with script.fault(name, **facts):
        script.call(ends="fail", caller=caller)
    assert script.kinds() == (set() if excused else {"failed"})
    script.settle()
    script.call(ends="fail", caller=caller)
    assert script.kinds() == {"failed"}


def test_a_host_that_rebooted_needs_the_registry() -> None:
    """Until that was there for long enough its services are not well, nor are its callers."""
    script = Calls()
    script.call()
    with script.fault("kill-all"):
        with script.fault("kill-host", only=["a1", "api@a1", "api-proxy@a1", SHOP]):
            script.settle()
        script.settle()
        script.call(ends="fail")
        script.call(ends="fail", caller=GUEST)
    assert script.kinds() == set()
    script.settle()
    script.call(ends="fail")
    assert script.kinds() == {"failed"}


def test_one_instance_that_is_well_is_enough() -> None:
    """Many calls may not fail then; when none is well, all may."""
    for others, kinds in (([], {"many-failed"}), (["api@a1", "api@a3"], set())):
        script = Calls()
        with script.fault("kill-instance", only=["api@a2", *others]):
            for _ in range(FAILED_FEW + 1):
                script.call(ends="fail")
            script.call()
        assert script.kinds() == kinds


def test_a_body_identifies_its_call() -> None:
    """It has the requested length, and no two parts of it are equal."""
    for length in (0, 1, 7, 1000):
        assert len(content(12, length)) == length
    assert content(12, 100) != content(13, 100)
    pieces = content(12, 1000).split(b"/")[:-1]
    assert len(set(pieces)) == len(pieces) > 100
