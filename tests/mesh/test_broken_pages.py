"""A verdict covers only what its evidence covers: pages, instances and versions that work stay."""

import random
from collections import Counter
from collections.abc import Callable
from itertools import count, cycle

import pytest
from msgspec.structs import replace

from raftreg.core.config.chain import compile_chain
from raftreg.core.config.entry_table import ConfigTable
from raftreg.mesh.events import BreakerChanged, Ejected
from raftreg.mesh.resilience.failures import Failures, page_of
from raftreg.mesh.route import compile_routes
from raftreg.mesh.settings_reader import service_settings
from raftreg.mesh.steps import Done, Send, Wait
from raftreg.mesh.types import Call, Failure, Outcome, Reason
from raftreg.mesh.upstream import Moment, UpstreamConfig
from raftreg.model import ConfigEntry
from tests.mesh.decide_rig import BAD, OK, RESET, Rig, failing_over, instances

ERROR = Outcome(status=500)
HANGS = Outcome(failure=Failure.TIMEOUT)
GONE = Outcome(failure=Failure.CONNECT)
#: A response whose body breaks off.
CUT = Outcome(status=206)
BROKEN = [RESET, Outcome(status=502), ERROR, BAD, HANGS]
#: Forms of the URLs of one page, by its name and a number.
URLS: dict[str, Callable[[str, int], str]] = {
    "plain": lambda name, _: f"/{name}",
    "id": lambda name, n: f"/{name}/{n}",
    "inner id": lambda name, n: f"/users/{n}/{name}",
    "query": lambda name, n: f"/index.php?page={name}&id={n}",
    "slug": lambda name, n: f"/{name}/{''.join(chr(97 + int(d)) for d in str(n))}",
}

type Behaviour = Callable[[str, str], Outcome]


def call_of(url: str, method: str = "GET") -> Call:
    path, _, query = url.partition("?")
    pairs = dict(each.split("=") for each in query.split("&") if each)
    return Call(method=method, path=path, query=pairs)


class Caller(Rig):
    """Makes one call after the other, with its retries.

    Attributes:
        asked: Attempts by key of the instance.
    """

    def __init__(self, keys="ab", *, at_edge=False, pause_s=0.02, **block):
        super().__init__(service_settings(block), keys=tuple(keys))
        self.now_s, self.pause_s, self.asked = 1.0, pause_s, Counter[str]()
        if at_edge:
            self.mesh.configure(replace(self.table, at_edge=True), Moment(0.0, 1e9))

    def ask(self, url: str, behaviour: Behaviour, method: str = "GET") -> Outcome | Reason:
        """Return the response, or the reason of the proxy's error."""
        self.now_s += self.pause_s
        self.mesh.sweep(self.now_s)
        machine = self.begin(call_of(url, method), self.now_s)
        while isinstance(step := machine.step, Send | Wait):
            if isinstance(step, Wait):
                machine.resume(step.until_s)
            else:
                self.asked[step.instance.key] += 1
                outcome = behaviour(step.instance.key, url)
                machine.finished(outcome, self.now_s)
        if not isinstance(step, Done):
            return step.reason
        machine.close(self.now_s, broke=outcome is CUT)
        return outcome


def page_fails(outcome: Outcome) -> Behaviour:
    return lambda _, url: outcome if "broken" in url else OK


@pytest.mark.parametrize("keys", ["a", "abc"])
@pytest.mark.parametrize("form", URLS)
@pytest.mark.parametrize("outcome", [*BROKEN, CUT])
def test_a_broken_page_takes_out_no_other_page_and_no_instance(outcome, form, keys):
    caller, url, number = Caller(keys), URLS[form], count()
    for burst in (100, *[2] * 90, 12):
        for _ in range(burst):
            caller.ask(url("broken", next(number)), page_fails(outcome))
        assert caller.ask(url("fine", next(number)), page_fails(outcome)) is OK
    assert not caller.told(Ejected)


@pytest.mark.parametrize("keys", ["a", "ab"])
@pytest.mark.parametrize(("url", "method"), [("/item/13", "GET"), ("/item/7", "POST")])
def test_one_broken_id_or_method_leaves_the_others(url, method, keys):
    caller = Caller(keys, Fallback={"Steps": [{"Answer": {}}]} if method == "POST" else None)
    for _ in range(20):
        for _ in range(12):
            machine = caller.begin(call_of(url, method))
            while isinstance(machine.step, Send):
                machine.finished(HANGS, 1.0, replayable=False)
        assert caller.ask("/item/7", lambda *_: OK) is OK
    assert not caller.told(Ejected)


@pytest.mark.parametrize("form", ["id", "inner id", "slug"])
@pytest.mark.parametrize(("bad", "good"), [("v1", "v2"), ("t/1", "t/2")])
def test_a_broken_version_or_tenant_leaves_the_others(bad, good, form):
    caller, url, number = Caller("abc"), URLS[form], count()

    def behaviour(_, asked):
        return BAD if f"/{bad}/" in f"{asked}/" else OK

    for _ in range(10):
        found = {caller.ask(url(bad, next(number)), behaviour) for _ in range(100)}
        assert caller.ask(url(good, next(number)), behaviour) is OK
    assert Reason.CIRCUIT_OPEN in found


def test_a_broken_page_makes_no_success_rate_stand_out():
    caller, rng = Caller("abcdefghij", pause_s=0.005), random.Random(1)
    for _ in range(12_000):
        caller.ask(rng.choice(["/broken", "/fine"]), page_fails(ERROR))
    assert not caller.told(Ejected)


def test_a_flaky_instance_stands_out_beside_a_broken_page():
    caller, rng = Caller("abcdef", pause_s=0.005, Outlier={"Consecutive5xx": 0}), random.Random(1)

    def flaky(key, url):
        return ERROR if "broken" in url or (key == "c" and rng.random() < 0.4) else OK

    for number in range(2000):
        caller.ask(f"/{'fine' if number % 5 else 'broken'}/{number}", flaky)
    assert [each.ejection.key for each in caller.told(Ejected)] == ["c"]


@pytest.mark.parametrize("form", URLS)
@pytest.mark.parametrize("outcome", [RESET, BAD, HANGS, GONE])
def test_a_service_that_fails_on_every_page_opens_the_breaker(outcome, form):
    caller = Caller(pause_s=0.001)
    urls = (URLS[form](name, n) for n, name in enumerate(cycle(["cart", "shop", "help"])))
    caller.ask("/once", lambda *_: OK)
    found = [caller.ask(next(urls), lambda *_: outcome) for _ in range(300)]
    assert found.count(Reason.CIRCUIT_OPEN) > 200
    caller.now_s += 4.0
    assert {caller.ask(next(urls), lambda *_: OK) for _ in range(20)} == {OK}


@pytest.mark.parametrize("keys", ["ab", "abc", "abcdefghijkl"])
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_the_breaker_stays_open_whichever_instances_get_its_trials(method, keys):
    caller = Caller(keys)
    found = [caller.ask("/", lambda *_: BAD, method) for _ in range(1500)]
    assert found[750:].count(Reason.CIRCUIT_OPEN) > 700


def test_a_written_breaker_covers_all_pages():
    caller = Caller(Breaker={})
    for _ in range(5):
        caller.ask("/broken", page_fails(BAD))
    assert caller.ask("/fine", page_fails(BAD)) is Reason.CIRCUIT_OPEN


@pytest.mark.parametrize("at_edge", [False, True])
@pytest.mark.parametrize("keys", ["ab", "abc"])
def test_an_instance_that_keeps_failing_takes_the_place_of_an_ejected_one(keys, at_edge):
    caller = Caller(keys, at_edge=at_edge)
    for _ in range(12):
        caller.ask("/broken", page_fails(ERROR))
    assert not caller.told(Ejected)
    for bad in "abab":
        found = [
            caller.ask("/", lambda key, _, bad=bad: ERROR if key == bad else OK) for _ in range(150)
        ]
        assert found.count(ERROR) <= 10
        assert next(caller.mesh.targets()).barred() == {bad}


def with_versions(failover: list[dict[str, str]]) -> Caller:
    """Return a caller of "api", whose version "new" was rolled back."""
    splits = [{"Weight": 100, "ServiceSubset": "old"}, {"Weight": 0, "ServiceSubset": "new"}]
    bodies = {
        "service-defaults": {"Protocol": "http"},
        "service-splitter": {"Splits": splits},
        "service-resolver": {
            "Subsets": {"old": {}, "new": {}},
            "Failover": {"old": {"Targets": failover}},
        },
    }
    table = ConfigTable([ConfigEntry(kind=k, name="api", body=it) for k, it in bodies.items()])
    chain = compile_chain(table, "api", datacenter="dc1", trust_domain="t.consul")
    routes, caller = compile_routes(chain, datacenter="dc1"), Caller()
    upstreams = {"api": UpstreamConfig(routes=routes)}
    caller.mesh.configure(replace(caller.table, upstreams=upstreams), Moment(0.0, 1e9))
    for target in routes.targets.values():
        if not target.remote:
            caller.mesh.update(target.id, instances(target.subset), 0.0)
    return caller


@pytest.mark.parametrize("further", [[], [{"Datacenter": "east"}]])
def test_only_an_outage_sends_calls_to_a_canary_that_was_rolled_back(further):
    caller = with_versions([{"ServiceSubset": "new"}, *further])
    for url in ["/broken"] * 50 + ["/fine", "/broken", "/broken"] * 50:
        caller.ask(url, page_fails(BAD))
    assert caller.asked.keys() == {"old"}
    found = [caller.ask("/", lambda key, _: GONE if key == "old" else OK) for _ in range(200)]
    assert set(found[1:]) == {OK}


@pytest.mark.parametrize("block", [{}, {"Breaker": {}}])
def test_failures_that_a_retry_has_mended_open_no_breaker(block):
    """Every third request fails, and another caller takes the requests in between."""
    caller, results = Caller("a", pause_s=0.5, **block), cycle([BAD, BAD, OK])
    assert {caller.ask("/pay", lambda *_: next(results)) for _ in range(100)} == {OK}
    assert not caller.told(BreakerChanged)


def test_a_broken_page_teaches_no_plan_that_keeps_calls_at_a_broken_instance():
    caller = Caller(pause_s=0.5)
    for url in ["/broken", "/broken", "/fine"] * 100:
        caller.ask(url, page_fails(BAD))
    assert caller.mesh.upstreams["api"].learner.plan.delays_s == ()
    found = {caller.ask("/fine", lambda key, _: BAD if key == "a" else OK) for _ in range(20)}
    assert found == {OK}


def test_the_retry_of_a_failed_trial_goes_to_the_failover():
    caller = Caller()
    upstreams = {"api": UpstreamConfig(routes=(routes := failing_over()))}
    caller.mesh.configure(replace(caller.table, upstreams=upstreams), Moment(0.0, 1e9))
    for target in routes.targets.values():
        caller.mesh.update(target.id, instances(target.service), 0.0)
    found = [caller.ask("/", lambda key, _: BAD if key == "api" else OK) for _ in range(500)]
    assert found == [BAD] * 5 + [OK] * 495
    assert caller.asked["api"] > 15


def test_the_failures_of_an_instance_take_bounded_memory():
    failures, rng = Failures(), random.Random(1)
    for number in range(3000):
        name = "".join(rng.choices("abc/", k=12))
        failures.add(page_of(call_of(f"/{number % 7}{name * 100}?q={number}")), BAD)
        assert len(repr([getattr(failures, each) for each in Failures.__slots__])) < 16_000


class Mix:
    """Random pages and instances, of which some break or recover at the start of each phase."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.keys = "abcdef"[: rng.randint(1, 6)]
        self.retries = rng.choice([0, 1, 2])
        self.pages = {name: rng.choice([*URLS.values()]) for name in ("cart", "shop", "pay", "faq")}
        self.weights = [rng.choice([1, 3, 10]) for _ in self.pages]
        self.broken: dict[str, Outcome] = {}
        self._turns = cycle(self.keys)

    def change(self, *, instances_break: bool) -> None:
        """Choose what is broken. One page and one instance still work."""
        rng = self.rng
        pages = rng.sample([*self.pages], rng.randint(0, 2))
        keys = rng.sample(self.keys, rng.randrange(len(self.keys)) * instances_break)
        self.broken = {name: rng.choice(BROKEN) for name in pages}
        self.broken |= {key: rng.choice([*BROKEN, GONE]) for key in keys}

    def urls(self, calls: int) -> list[str]:
        """Return the URLs of calls, some of them in bursts."""
        rng, found = self.rng, list[str]()
        while len(found) < calls:
            (name,) = rng.choices([*self.pages], self.weights)
            burst = rng.choice([1] * 9 + [15])
            found += (self.pages[name](name, rng.randrange(10**6)) for _ in range(burst))
        return found

    def result(self, key: str, url: str) -> Outcome:
        """Return the result of an attempt."""
        name = next(each for each in self.pages if each in url)
        return self.broken.get(key) or self.broken.get(name) or OK

    def round_robin_fails(self, url: str) -> bool:
        """Make a call by plain round robin, with the same retries."""
        for _ in range(1 + self.retries):
            outcome = self.result(next(self._turns), url)
            if outcome in (OK, ERROR):
                break
        return outcome is not OK


@pytest.mark.parametrize("seed", range(40))
def test_the_mesh_does_no_worse_than_round_robin(seed):
    """Among healthy instances not one more call fails, but for `OpenMax` after a page recovers.

    Otherwise chance decides which calls meet a broken instance, and the mesh needs a few calls to
    notice a change.
    """
    mix, instances_break = Mix(seed), seed % 4 > 0
    caller = Caller(mix.keys, pause_s=0.2, Retry={"RetriesMax": mix.retries})
    for _ in range(4):
        before = mix.broken
        mix.change(instances_break=instances_break)
        urls = mix.urls(250)
        found = [caller.ask(url, mix.result) for url in urls]
        failed = len(found) - found.count(OK)
        if before.keys() - mix.broken.keys():
            failed -= found[:20].count(Reason.CIRCUIT_OPEN)
        plain = sum(map(mix.round_robin_fails, urls))
        assert failed <= plain + 12 * instances_break, (mix.keys, mix.retries, mix.broken)
    caller.at_rest()
