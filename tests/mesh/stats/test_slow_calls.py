"""An instance that is lastingly far slower than its peers is a warning; noise is not."""

from collections import Counter
from random import Random

import msgspec
import pytest

from raftreg.core.config.entries.chaos import EXPERIMENT
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.mesh.events import AttemptEnded
from raftreg.mesh.resilience.failures import page_of, path_name
from raftreg.mesh.stats import path_calls, slow_calls
from raftreg.mesh.stats.call_statistics import CallStatistics
from raftreg.mesh.stats.own_rows import own_rows
from raftreg.mesh.stats.path_calls import Durations, PathMeter, PathRow
from raftreg.mesh.stats.report import ReportBuffer, decode_report
from raftreg.mesh.types import Call, Failure, Outcome
from raftreg.model import Check, ConfigEntry, Node, ServiceInstance
from raftreg.runtime.steps import at_once
from raftreg.server.mesh.slow_problems import slow_instances
from tests.mesh.report_stand import Proxy


class Fleet:
    """A proxy that calls "pay" on n1, n2 and so on, and the leader's statistics."""

    def __init__(self, instances=2, seed=1):
        self.rng, self.now_s, self.numbers = Random(seed), 0.0, range(1, instances + 1)
        self.meter, self.unsent = PathMeter(), ReportBuffer("a", 0.0)
        self.statistics, self.state = CallStatistics(0.0), State()
        self.load()

    def load(self, *checks):
        """Fill the catalog."""
        self.state.catalog.load(
            [Node(name=f"n{n}", address=f"10.0.0.{n}") for n in self.numbers],
            [ServiceInstance(node=f"n{n}", id="pay-a", name="pay") for n in self.numbers],
            checks,
        )

    def call(self, n, path, seconds, status=200, target="pay", **more):
        """Count an attempt at instance `n`; status 0 is a timeout."""
        failure = None if status else Failure.TIMEOUT
        outcome = Outcome(status=status, failure=failure, duration_s=seconds)
        call = Call(method="POST", path=path, **more)
        self.meter.count(AttemptEnded("pay", target, f"n{n}/pay-a", outcome, call))

    def noisy(self, seconds, sigma=0.4):
        """Return a log-normal duration."""
        return seconds * self.rng.lognormvariate(0, sigma)

    def run(self, seconds, calls):
        """Run `calls` for each instance every 2 s. Return the warnings after each report."""
        found = []
        for _ in range(seconds // 2):
            self.now_s += 2
            for n in self.numbers:
                calls(n)
            self.unsent.paths.merge(self.meter.take())
            self.report = decode_report(self.unsent.report(self.now_s, ()).encode())
            self.statistics.take(self.report, self.now_s, "a")
            found.append(self.problems())
        return found

    def problems(self):
        """Return the present warnings."""
        slow = self.statistics.slow.present(self.now_s)
        return list(filter(None, slow_instances(slow, self.state, self.now_s)))

    def shop(self, n, slow_s=0.8):
        """Make many quick calls, and one that is slow at n2."""
        for _ in range(20):
            self.call(n, f"/orders/{self.rng.randrange(10**6)}", self.noisy(0.005))
        self.call(n, "/charge", self.noisy(slow_s if n == 2 else 0.01))

    def paths(self):
        """Return the slowest paths."""
        return self.statistics.slow.paths("pay", self.now_s)


@pytest.mark.parametrize("instances", [2, 3, 10])
def test_one_slow_path_of_one_instance_is_a_warning_until_it_ends(instances):
    fleet = Fleet(instances)
    fleet.run(120, fleet.shop)
    found = fleet.run(600, fleet.shop)
    assert all(found)
    (problem,) = found[-1]
    assert (problem.code, problem.subject, problem.warning) == (
        "instance_slow",
        "service pay",
        True,
    )
    assert problem.fact.startswith("pay-a on n2 is far slower than the other instances of pay.")
    assert "to one path typically take" in problem.fact
    assert "/charge" not in str(problem)
    assert problem.reads == (("node", "n2"), ("service", "pay"))
    (row,) = fleet.paths()
    assert (row["Path"], row["Instance"]) == ("POST /charge", "n2/pay-a")
    assert 600 < row["InstanceMs"] < 1000
    assert fleet.run(40, lambda n: fleet.shop(n, 0.01))[-1] == []


@pytest.mark.parametrize("every_s", [10, 50])
def test_an_instance_that_the_balancer_avoids_is_found(every_s):
    fleet = Fleet()

    def calls(n):
        if n == 1 or fleet.now_s % every_s == 0:
            fleet.shop(n)

    fleet.run(25 * every_s, calls)
    assert all(fleet.run(600, calls))


def test_an_instance_is_found_whose_paths_all_differ_or_time_out():
    fleet = Fleet()
    found = fleet.run(120, lambda n: fleet.call(n, word(fleet.rng), 0.8 if n == 2 else 0.01))
    assert "Its calls typically take" in found[-1][0].fact
    fleet = Fleet()
    assert fleet.run(120, lambda n: fleet.call(n, "/", *((15, 0) if n == 2 else (0.01,))))[-1]


def test_a_warning_and_its_records_end_without_calls():
    fleet = Fleet()
    assert fleet.run(120, fleet.shop)[-1]
    assert fleet.run(130, lambda _: None)[-1] == fleet.paths() == []


HARMLESS = {
    "heavy tail": lambda f, n: f.call(n, "/a", f.noisy(0.1, sigma=2)),
    "cache misses": lambda f, n: f.call(n, "/a", f.noisy(f.rng.choice((0.002, 0.8)))),
    "polls that return at any time": lambda f, n: f.call(n, "/a", f.rng.uniform(0, 30)),
    "single slow calls": lambda f, n: f.call(n, "/a", 9 if f.now_s % 30 == n == 2 else 0.01),
    "tiny difference": lambda f, n: f.call(n, "/a", f.noisy(0.06 if n == 2 else 0.001)),
    "older hardware": lambda f, n: f.call(n, "/a", f.noisy(0.6 if n == 2 else 0.3)),
    "cold starts": lambda f, n: f.call(n, "/a", 3 if n == 2 and f.now_s % 190 < 60 else 0.01),
    "all get slow": lambda f, n: f.call(n, "/a", f.noisy(2 if f.now_s % 600 > 300 else 0.01)),
    "other requests": lambda f, n: f.call(n, *(("/export", 5) if n == 2 else ("/a", 0.01))),
    "other subset": lambda f, n: f.call(n, "/a", 5 if n == 2 else 0.01, target=f"v{n}"),
    "quick errors of a peer": lambda f, n: f.call(n, "/a", *((0.5,) if n == 2 else (0.001, 503))),
    "long polls": lambda f, n: f.call(n, "/a", 30 if n == 2 else 0.01),
    "short polls": lambda f, n: f.call(n, "/a", 5 if n == 2 else 0.01, query={"wait": "5s"}),
    "WebSockets": lambda f, n: f.call(n, "/a", 5 if n == 2 else 0.01, 101, upgrade=True),
}


@pytest.mark.parametrize("share", [1, 0.2])
@pytest.mark.parametrize("case", HARMLESS)
def test_no_false_alarm_in_half_an_hour(case, share):
    fleet = Fleet(seed=case)
    assert not any(
        fleet.run(1800, lambda n: fleet.rng.random() < share and HARMLESS[case](fleet, n))
    )


def test_few_calls_are_no_warning():
    fleet = Fleet()
    assert not any(fleet.run(150, lambda n: fleet.now_s % 10 or fleet.shop(n)))


def test_an_instance_in_maintenance_is_no_warning():
    fleet = Fleet()
    assert fleet.run(120, fleet.shop)[-1]
    fleet.load(Check(node="n2", check_id="_node_maintenance"))
    assert fleet.problems() == []


def test_a_sidecar_stands_for_the_instance_at_its_port():
    proxy = {"DestinationServiceName": "pay", "LocalServicePort": 80}
    rows = [
        ServiceInstance(node="n2", id="pay-a", name="proxy", kind="connect-proxy", proxy=proxy),
        ServiceInstance(node="n2", id="program", name="pay", port=80),
    ]
    fleet, nodes = Fleet(), [Node(name="n2", address="10.0.0.2")]
    fleet.state = State()
    fleet.state.catalog.load(nodes, rows, [])
    (problem,) = fleet.run(120, fleet.shop)[-1]
    assert (problem.subject, problem.part) == ("service pay", "n2/program")
    fleet.state = State()
    check = Check(node="n2", check_id="_service_maintenance:program", service_id="program")
    fleet.state.catalog.load(nodes, rows, [check])
    assert fleet.problems() == []


def test_a_chaos_experiment_is_named_and_leaves_no_warning():
    fleet = Fleet()
    fleet.run(120, fleet.shop)
    body = {"Service": "pay", "Node": "n2", "Instance": "pay-a", "ForS": 120, "BeganMs": 1}
    for state, count in (("running", 1), ("done", 0)):
        body = body | {"Fault": {"Kind": "delay"}, "State": state}
        fleet.state.config = ConfigTable([ConfigEntry(kind=EXPERIMENT, name="7", body=body)])
        assert ["Chaos experiment 7" in each.fact for each in fleet.problems()] == [True] * count


@pytest.mark.parametrize(
    "segment",
    [
        *("42", "v1", "0b9f6c1e-8a53-4f0c-9d55-3f1c2a7be410", "ann@example.com", "a=b", "a;b"),
        *("xKQfjWPzrTTbnqLs", "qzkfjwpzrtubnqlsvx", "eyJhbGciOi.eyJzdWIi.SflKxw", "\x1b[m", "é"),
    ],
)
def test_a_name_has_no_id_and_no_query(segment):
    call = Call(method="GET", path=f"/orders/{segment}/line-items", query={"key": "secret"})
    assert path_name(call) == "GET /orders/*/line-items"
    assert not any(each in path_name(call) for each in page_of(call).ids)


def test_a_name_keeps_words_and_is_short():
    assert path_name(Call(method="POST", path="/shop.Cart/AddItem")) == "POST /shop.Cart/AddItem"
    assert path_name(Call(method="SECRET", path="db:5432")) == "* /*"
    assert len(path_name(Call(method="GET", path="/a" * 5000))) == 80


def word(rng):
    return "/" + "".join(rng.choices("abcdefghijklmnopqrstuvwxyz", k=10))


@pytest.mark.parametrize("repeats", [1, 3])
def test_invented_paths_displace_no_real_one_and_grow_nothing(repeats):
    fleet = Fleet()

    def calls(n):
        fleet.shop(n)
        for _ in range(100):
            path = word(fleet.rng)
            for _ in range(repeats):
                fleet.call(n, path, 0.5)

    assert "one path" in fleet.run(130, calls)[-1][0].fact
    assert fleet.paths()[0]["Path"] == "POST /charge"
    assert len(fleet.paths()) <= (2 if repeats == 1 else slow_calls.PATHS_SHOWN)
    assert len(fleet.meter._slow) <= path_calls.CANDIDATES_MAX
    assert len(fleet.report.paths) <= 2 * path_calls.WATCHED_MAX


def test_the_leader_keeps_a_limited_number_of_paths_and_records(monkeypatch):
    monkeypatch.setattr(slow_calls, "RECORDS_MAX", 200)
    slow, rng = slow_calls.SlowCalls(), Random(1)
    for service in "abcdef":
        rows = [PathRow(service, "t", "n/a", word(rng), Durations(1, 5, 25)) for _ in range(400)]
        slow.add(rows, 0.0, 2.0)
    kept = Counter({name: len(paths) for name, paths in slow._services.items()})
    assert (kept.total(), kept["a"]) == (200, slow_calls.PATHS_MAX + 1)


def test_quick_calls_add_nothing_to_a_report():
    fleet = Fleet()
    fleet.run(10, lambda n: fleet.shop(n, 0.01))
    assert b"Paths" not in fleet.report.encode()


def test_a_report_has_only_plain_paths_of_its_own_calls():
    def report(service, path):
        row = PathRow(service, "t", "n/a", path, Durations(1, 5, 25))
        return msgspec.structs.replace(Proxy().report(), service="web", paths=(row,))

    with pytest.raises(InvalidRequest):
        decode_report(report("pay", "/a. Run `x`").encode())
    state = State()
    for name, rows in (("web", 1), ("other", 0)):
        steps = own_rows(report("pay", "GET /"), name.__eq__, state.catalog, state.config)
        assert len(at_once(steps).paths) == rows
