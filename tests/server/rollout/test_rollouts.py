"""Rollouts by the HTTP API, with a leader that judges the reports of an agent."""

import asyncio
import math
from urllib.parse import quote

import pytest
from msgspec.structs import replace

from raftreg.core.commands import KVOp, KVVerb
from raftreg.core.history.origin import Actor
from raftreg.core.kv.reserved_keys import ROLLOUTS
from raftreg.mesh.rollout.legs import BAD
from raftreg.mesh.rollout.watch import SETTLE_S
from raftreg.mesh.stats.report import ReportBuffer
from raftreg.raft.api import Role
from raftreg.runtime.background import keep_running
from raftreg.runtime.clock import ManualClock
from raftreg.server.rollout.leader import SAVE_EVERY_S
from tests.mesh.rollout.leg_rows import new, old
from tests.support.waiting import eventually

V2 = 'Service.Meta.version == "v2"'
PATH = "/v1/mesh/rollouts/api"
START = {"New": "v2", "Filter": V2}


class Service:
    """The service `api` and its callers, on a server whose clock is moved by hand."""

    def __init__(self, server):
        self.server = server
        self.reports = ReportBuffer("agent", 0.0)

    async def ask(self, method, path="", expected=200, **options):
        """Send a request about the rollout; return the body."""
        status, body, _ = await self.server.ask(method, PATH + path, **options)
        assert status == expected, body
        return body

    async def configure(self, kind, **body):
        """Write an entry of the service."""
        entry = {"Kind": f"service-{kind}", "Name": "api", **body}
        assert await self.server.json("PUT", "/v1/config", json=entry) is True

    async def add_instance(self):
        """Register an instance of the new version."""
        await self.server.register(
            "n2", "api", Service={"Service": "api", "ID": "api-2", "Meta": {"version": "v2"}}
        )

    async def report(self, *rows, times=1):
        """Send reports, and let the leader judge after each."""
        for _ in range(times):
            assert isinstance(self.server.clock, ManualClock)
            self.server.clock.advance(2.0)
            report = self.reports.report(self.server.clock.monotonic(), ())
            data = type(report)(
                reporter=report.reporter, traffic=report.traffic, legs=rows
            ).encode()
            await self.server.json("PUT", "/v1/internal/mesh/report", data=data)
            await self.judge()

    async def judge(self):
        """Let the leader judge once."""
        rollouts = self.server.server.rollouts
        await rollouts.tick(self.server.term)

    async def shares(self):
        """Return the share of each subset."""
        splitter = await self.server.json("GET", "/v1/config/service-splitter/api")
        return {leg["ServiceSubset"]: leg["Weight"] for leg in splitter["Splits"]}


@pytest.fixture(autouse=True)
def _only_tests_judge(monkeypatch):
    """The leader's own loop runs on real time, and would overlap with `Service.judge`."""
    monkeypatch.setattr("raftreg.server.rollout.leader.TICK_S", math.inf)


@pytest.fixture
async def service(timed):
    service = Service(timed)
    await service.configure("defaults", Protocol="http")
    return service


async def test_a_good_version_gets_more_calls(service):
    started = await service.ask("PUT", json=START)
    assert (started["State"], started["Share"], started["Number"]) == ("judging", 1, 1)
    await service.report(old(99), new(1, bad=1), times=40)  # no instance yet: nothing counts
    assert (await service.ask("GET"))["Comparison"]["Waiting"] is True
    await service.add_instance()
    await service.report(old(80), new(20), times=40)
    found = await service.ask("GET")
    assert (found["State"], found["Share"], found["Step"]) == ("judging", 5, 2)
    assert found["Reason"] == "v2 is alike at 1 %"
    assert await service.shares() == {"others": 95, "v2": 5}


async def test_a_worse_version_is_undone_and_history_tells_why(service):
    await service.add_instance()
    await service.ask("PUT", json=START, headers={"X-Raftreg-Author": "ann"})
    await service.report(old(80), new(20, bad=2), times=20)
    found = await service.ask("GET")
    assert (found["State"], found["Share"]) == ("undone", 0)
    assert found["Reason"].startswith("v2 is worse: 10 % errors, others 0 %")
    assert await service.shares() == {"others": 100, "v2": 0}
    history = await service.ask("GET", "/history")
    assert [(row["State"], row["Author"]) for row in history] == [
        ("undone", "rollout 1"),
        ("judging", "ann"),
    ]
    assert history[0]["Reason"] == found["Reason"]


async def test_commands_of_a_person(service):
    await service.ask("PUT", json=START)
    assert (await service.ask("PUT", "/pause"))["State"] == "paused"
    error = await service.ask("PUT", "/pause", 409)
    assert error == "a rollout that is paused at 1 % can't be paused"
    assert (await service.ask("PUT", "/resume"))["State"] == "judging"
    assert (await service.ask("PUT", "/promote?step=2"))["Share"] == 5
    assert await service.ask("PUT", "/promote?step=2", 409) == "the rollout is at 5 % now"
    assert (await service.ask("PUT", "/promote?full"))["State"] == "done"
    assert await service.shares() == {"others": 0, "v2": 100}
    assert (await service.ask("PUT", "/undo"))["State"] == "undone"
    assert await service.shares() == {"others": 100, "v2": 0}


@pytest.mark.parametrize(
    ("command", "state", "share"),
    [
        ("", "judging", 1),
        ("/promote", "judging", 5),
        ("/pause", "paused", 1),
        ("/undo", "undone", 0),
    ],
)
async def test_a_command_that_is_sent_again_takes_effect_once(service, command, state, share):
    """Clients do so if they get no response. Nobody is told that the rollout can't be undone."""
    if command:
        await service.ask("PUT", json=START)
    for _ in range(2):
        headers = {"X-Raftreg-Request-Id": "client/1/1"}
        found = await service.ask("PUT", command, json=None if command else START, headers=headers)
        assert (found["State"], found["Share"]) == (state, share)


async def test_a_step_of_the_leader_does_not_double_that_of_a_person(service, monkeypatch):
    """Both want the same next step at the same moment."""
    await service.ask("PUT", json=START)
    writes = service.server.server.context.writes
    run = writes.run

    async def run_later(*args):
        monkeypatch.undo()
        await service.ask("PUT", "/promote")
        return await run(*args)

    monkeypatch.setattr(writes, "run", run_later)
    assert await service.ask("PUT", "/promote", 409) == "the rollout is at 5 % now"


async def test_a_command_wins_over_a_change_at_the_same_moment(service, monkeypatch):
    """Clients send an id with each change, so the second attempt must not repeat the first one."""
    await service.ask("PUT", json=START)
    writes = service.server.server.context.writes
    run = writes.run

    async def run_later(*args):
        monkeypatch.undo()
        await service.ask("PUT", "/promote")
        return await run(*args)

    monkeypatch.setattr(writes, "run", run_later)
    found = await service.ask("PUT", "/pause", headers={"X-Raftreg-Request-Id": "client/1/1"})
    assert (found["State"], found["Share"]) == ("paused", 5)


async def test_any_revision_can_be_restored(service):
    before = (await service.ask("PUT", json=START))["Revision"] - 1
    at_5 = (await service.ask("PUT", "/promote"))["Revision"]
    await service.ask("PUT", "/undo")
    found = await service.ask("PUT", f"/undo?revision={at_5}")
    assert found["Reason"] == f"revision {at_5} was restored"
    assert await service.shares() == {"others": 95, "v2": 5}
    await service.ask("PUT", f"/undo?revision={before}")
    status, _, _ = await service.server.ask("GET", "/v1/config/service-splitter/api")
    assert status == 404
    await service.ask("PUT", "/undo?revision=999999", 404)


async def test_a_change_by_others_ends_the_rollout(service):
    await service.ask("PUT", json=START)
    splitter = await service.server.json("GET", "/v1/config/service-splitter/api")
    del splitter["Kind"], splitter["Name"]
    await service.configure("splitter", **splitter, Meta={"by": "bob"})
    error = await service.ask("PUT", "/promote", 409)
    assert error.startswith("the service-splitter of 'api' was changed since the rollout did")
    await service.judge()
    found = await service.ask("GET")
    assert found["State"] == "taken over"
    assert found["Reason"] == "service-splitter was changed by somebody else"
    assert await service.shares() == {"others": 99, "v2": 1}
    assert "use raftreg mesh rollback api" in await service.ask("PUT", "/undo", 409)


async def test_a_new_leader_goes_on_at_the_same_step(service):
    await service.add_instance()
    await service.ask("PUT", json=START)
    await service.report(old(80), new(20), times=10 + int(SAVE_EVERY_S))
    known = (await service.ask("GET"))["Comparison"]["New"]["Calls"]
    service.server.server.rollouts._progress.clear()
    await service.report(old(80), new(20), times=1 + int(SAVE_EVERY_S / 2))
    assert (await service.ask("GET"))["Comparison"]["New"]["Calls"] >= known > 0


async def test_the_split_is_removed_when_the_old_version_is_gone(service):
    """The next deployment would get no calls otherwise, until the last old instance has ended."""
    await service.add_instance()
    await service.server.register("n1", "api", Service={"Service": "api", "ID": "api-1"})
    await service.ask("PUT", json=START)
    await service.ask("PUT", "/promote?full")
    await service.report(times=int(SETTLE_S / 2) + 1)
    assert await service.shares() == {"others": 0, "v2": 100}
    await service.server.json("PUT", "/v1/catalog/deregister", json={"Node": "n1"})
    await service.report(times=int(SETTLE_S / 2) + 1)
    found = await service.ask("GET")
    assert (found["State"], found["Reason"]) == (
        "done",
        "all instances are v2: the split was removed",
    )
    for kind in ("splitter", "resolver"):
        assert (await service.server.ask("GET", f"/v1/config/service-{kind}/api"))[0] == 404
    await service.ask("PUT", "/undo")
    assert await service.shares() == {"others": 100, "v2": 0}


async def test_the_course_has_the_calls_until_the_end(service):
    """The failure is part of it, although the rollout has ended before the next save."""
    await service.add_instance()
    await service.ask("PUT", json=START)
    await service.report(old(80), new(20), times=5)
    await service.report(old(80), new(20, bad=10), times=5)
    found = await service.ask("GET")
    assert found["State"] == "undone"
    calls = [(each["Old"]["Calls"], each["New"]["Calls"]) for each in found["Course"]]
    assert sum(new_calls for _, new_calls in calls) % 20 == 0
    assert all(old_calls == 4 * new_calls for old_calls, new_calls in calls)
    assert found["Course"][-1]["New"]["ErrorShare"] > 0
    assert "Course" not in (await service.server.json("GET", "/v1/mesh/rollouts"))[0]


async def test_the_record_is_deleted_a_day_after_the_rollout(service):
    await service.ask("PUT", json=START)
    await service.report(old(80))
    await service.ask("PUT", "/undo")
    await service.judge()
    assert await service.server.json("GET", f"/v1/kv/{ROLLOUTS}api")
    service.server.clock.advance(24 * 3600 + 1)
    await service.judge()
    assert (await service.server.ask("GET", f"/v1/kv/{ROLLOUTS}api"))[0] == 404


async def test_a_dry_run_tells_durations_and_writes_nothing(service):
    found = await service.ask("PUT", "?dry-run", json=START)
    assert [step["Share"] for step in found["Steps"]] == [1, 5, 25, 50]
    assert found["Traffic"]["PerSecond"] == 0
    assert await service.ask("GET", expected=404) == 'no rollout of "api" is known'


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ({}, "New"),
        ({"New": "v2"}, "has no subset 'v2'"),
        ({"New": "v2", "Filter": "Service.Nothing == 1"}, "Selector"),
        (START | {"Steps": [50, 10]}, "2 to 10 rising shares"),
        (START | {"Steps": [100]}, "2 to 10 rising shares"),
        (START | {"Limits": {"Errors": 2}}, "Limits.Errors: must be from 0.0001 to 0.5"),
        (START | {"Limits": {"StepMin": "5ms"}}, "Limits.StepMin: must be from 1 to 86400"),
        (START | {"Limits": {"Error": 0.1}}, "unknown field"),
    ],
)
async def test_invalid_rollouts_are_refused(service, body, text):
    assert text in await service.ask("PUT", expected=400, json=body)


async def test_services_that_can_t_be_compared_are_refused(service):
    await service.ask("PUT", json=START)
    error = await service.ask("PUT", expected=409, json=START)
    assert error == 'a rollout of "api" to "v2" is at 1 %: undo or promote it first'
    await service.ask("PUT", "/undo")
    path = "/v1/mesh/rollouts/other"
    status, text, _ = await service.server.ask("PUT", path, json=START)
    assert (status, text) == (
        400,
        'service "other" speaks tcp by its configuration, and only http can be split',
    )


async def test_a_blocking_query_waits_for_the_next_change(service):
    revision = (await service.ask("PUT", json=START))["Revision"]
    assert [row["Service"] for row in await service.server.json("GET", "/v1/mesh/rollouts")] == [
        "api"
    ]
    await service.ask("PUT", "/promote")
    found = await service.ask("GET", f"?index={revision}&wait=10s")
    assert found["Share"] == 5


async def test_a_service_with_sticky_is_judged_by_its_values(service):
    """Callers with one value each: the same user again is no further evidence."""
    sticky = {"Sticky": [{"Field": "header", "Name": "x-user"}]}
    await service.configure("defaults", Protocol="http", Raftreg=sticky)
    assert (await service.ask("PUT", "?dry-run", json=START))["Sticky"] is True
    await service.add_instance()
    await service.ask("PUT", json=START)
    rows = [replace(row, values={at: BAD}) for at, row in enumerate((old(80), new(20, bad=20)))]
    await service.report(*rows, times=30)
    found = await service.ask("GET")
    assert (found["State"], found["Comparison"]["New"]["Calls"]) == ("judging", 1)


GARBAGE = (b"", b"\xff", b"[" * 1000, b"null", b'{"number": 1, "step": 0, "sums": 7}')


@pytest.mark.parametrize("value", GARBAGE)
async def test_a_leader_survives_any_record(service, value):
    """Servers of the last version let users write it."""
    await service.add_instance()
    await service.ask("PUT", json=START)
    writes = service.server.server.context.writes
    await writes.propose(KVOp(verb=KVVerb.SET, key=f"{ROLLOUTS}api", value=value), Actor())
    assert (await service.ask("GET"))["Comparison"] is None
    await service.report(old(80), new(20), times=40)
    assert (await service.ask("GET"))["Share"] == 5


async def test_a_fault_in_the_judge_does_not_end_the_leader(service, monkeypatch):
    await service.ask("PUT", json=START)
    rollouts, ticks = service.server.server.rollouts, []

    async def tick(term):
        ticks.append(term)
        raise ZeroDivisionError

    monkeypatch.setattr(rollouts, "tick", tick)
    monkeypatch.setattr("raftreg.server.rollout.leader.TICK_S", 0.0)
    monkeypatch.setattr("raftreg.runtime.background.RESTART_AFTER_S", 0.0)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(keep_running("rollouts", lambda: rollouts.run(1)))
        await eventually(lambda: len(ticks) > 1)
        assert not running.done()
        running.cancel()


@pytest.mark.parametrize("key", [f"{ROLLOUTS}api", f"{ROLLOUTS}a%20b"])
async def test_users_can_t_write_the_records(service, key):
    server, text = service.server, "written by rollouts only: use raftreg rollout"
    for method, query in (
        ("PUT", ""),
        ("PUT", "?cas=0"),
        ("DELETE", ""),
        ("DELETE", "?recurse"),
        ("DELETE", "?cas=1"),
    ):
        status, body, _ = await server.ask(method, f"/v1/kv/{key}{query}")
        assert (status, text in body) == (400, True)
    for verb in ("set", "delete", "delete-tree", "lock"):
        operations = [{"KV": {"Verb": verb, "Key": f"{ROLLOUTS}api", "Value": ""}}]
        status, body, _ = await server.ask("PUT", "/v1/txn", json=operations)
        assert (status, text in body["Errors"][0]["What"]) == (409, True)


async def test_keys_of_users_can_be_copied_and_deleted_during_a_rollout(service):
    server = service.server
    await service.ask("PUT", json=START)
    await service.report(old(80))
    await server.json("PUT", "/v1/kv/raftreg/mine", data=b"1")
    for prefix in ("", "raftreg", "raftreg/"):
        rows = await server.json("GET", f"/v1/kv/{prefix}?recurse")
        assert [row["Key"] for row in rows] == ["raftreg/mine"]
        assert await server.json("GET", f"/v1/kv/{prefix}?keys") == ["raftreg/mine"]
    assert await server.json("GET", f"/v1/kv/{ROLLOUTS}?keys") == [f"{ROLLOUTS}api"]
    assert await server.json("DELETE", "/v1/kv/?recurse") is True
    assert (await server.ask("GET", f"/v1/kv/{ROLLOUTS}api"))[0] == 404
    await service.report(old(80), times=1 + int(SAVE_EVERY_S / 2))
    assert (await service.ask("GET"))["Comparison"] is not None


async def test_a_snapshot_with_a_running_rollout_can_be_restored(service):
    await service.add_instance()
    await service.ask("PUT", json=START)
    await service.report(old(80), new(20), times=10)
    async with service.server.http.get(f"{service.server.url}/v1/snapshot") as answer:
        snapshot = await answer.read()
    await service.ask("PUT", "/undo")
    await service.server.ask("PUT", "/v1/snapshot", data=snapshot)
    assert (await service.ask("GET"))["Comparison"]["New"]["Calls"] > 0
    await service.report(old(80), new(20), times=40)
    assert (await service.ask("GET"))["Share"] == 5


async def test_a_restored_split_of_a_person_stays(service):
    """After the next rollout it is not removed, as one that only rollouts have made."""
    await service.configure("resolver", Subsets={"v1": {"Filter": "Service.ID == 1"}})
    await service.configure("splitter", Splits=[{"Weight": 100, "ServiceSubset": "v1"}])
    entry = await service.server.json("GET", "/v1/config/service-splitter/api")
    await service.server.json("DELETE", "/v1/config/service-splitter/api")
    await service.ask("PUT", json=START)
    await service.ask("PUT", f"/undo?revision={entry['ModifyIndex']}")
    await service.add_instance()
    await service.ask("PUT", json=START)
    await service.ask("PUT", "/promote?full")
    await service.report(times=int(SETTLE_S / 2) + 2)
    assert await service.shares() == {"v1": 0, "v2": 100}


async def test_the_letter_case_of_a_service_does_not_matter(service):
    await service.ask("PUT", json=START)
    for path in ("", "/history"):
        status, body, _ = await service.server.ask("GET", f"/v1/mesh/rollouts/API{path}")
        assert (status, bool(body)) == (200, True)
    status, body, _ = await service.server.ask("PUT", "/v1/mesh/rollouts/API/undo")
    assert (status, body["Service"]) == (200, "api")


async def test_reports_of_an_earlier_term_do_not_count(service):
    await service.add_instance()
    rollouts = service.server.server.rollouts
    limits = {"WarmUp": "0s"}
    await service.ask("PUT", json=START | {"Limits": limits})
    await service.judge()
    rollouts._reports.append(("agent", [old(80), new(20, bad=20)]))
    service.server.become(Role.FOLLOWER, Role.LEADER)
    await service.judge()
    assert (await service.ask("GET"))["State"] == "judging"


async def test_a_split_among_services_can_be_restored(service):
    """A rollout can't continue from such a split, and the next start says so."""
    entry = {"Kind": "service-defaults", "Name": "other", "Protocol": "http"}
    await service.server.json("PUT", "/v1/config", json=entry)
    splits = [{"Weight": 90}, {"Weight": 10, "Service": "other"}]
    await service.configure("splitter", Splits=splits)
    before = (await service.server.json("GET", "/v1/config/service-splitter/api"))["ModifyIndex"]
    await service.server.json("DELETE", "/v1/config/service-splitter/api")
    await service.ask("PUT", json=START)
    await service.ask("PUT", f"/undo?revision={before}")
    splitter = await service.server.json("GET", "/v1/config/service-splitter/api")
    assert [leg.get("Service", "") for leg in splitter["Splits"]] == ["", "other"]
    assert "leads to another service, 'other'" in await service.ask("PUT", expected=400, json=START)


async def test_a_hundred_rollouts_run_at_a_time(service):
    names = [f"crowd {number}/ü%" for number in range(100)]
    for name in names:
        entry = {"Kind": "service-defaults", "Name": name, "Protocol": "http"}
        await service.server.json("PUT", "/v1/config", json=entry)
        path = f"/v1/mesh/rollouts/{quote(name, safe='')}"
        assert (await service.server.json("PUT", path, json=START))["Service"] == name
    assert "100 rollouts run already" in await service.ask("PUT", expected=409, json=START)
    await service.report(*(old(80, service=name) for name in names))
    found = await service.server.json("GET", "/v1/mesh/rollouts")
    assert [row["Comparison"] is None for row in found] == [False] * 100
