"""Programs and duties report how they fare, and only lasting failure is listed."""

import asyncio
from contextlib import suppress

import msgspec
import pytest

from raftreg.client.work_reports import reporting
from raftreg.errors import Conflict, Forbidden, RaftregError
from raftreg.problems.thresholds import RUNS_WELL
from raftreg.problems.work import AT_CHANGES, SHOWN_MAX, attempt, note
from raftreg_agent.api import work as routes
from raftreg_cli.template.follow import Follower
from raftreg_cli.template.functions import Key
from tests.sim.whole.run import OPERATOR
from tests.sim.whole.test_problems import listed, names, restart

DENIED = "Permission denied: no key:write"


def start(world, host, work, program="raftreg watch k", *, is_standing=False, **options):
    """Run a program that talks to a host. The simulated clients are on another host."""

    async def run():
        async with world.client(host, **options) as client:
            with suppress(RaftregError):
                async with reporting(client, program, is_standing=is_standing):
                    await work(client)

    return world.spawn(run)


def test_a_handler_that_fails_at_every_change_is_listed_until_it_succeeds(world):
    causes = asyncio.Queue()

    async def handle(_):
        while (cause := await causes.get()) is not None:
            note("The handler", cause, AT_CHANGES)

    start(world, world.agents["a1"], handle)
    failed, facts = "./reload exited with code 3", []
    for cause, wait_s in (
        (failed, 100),
        (failed, 100),
        ("", 11),
        (failed, 30),
        (failed, 30),
        (None, 6),
    ):
        world.spawn(lambda cause=cause: causes.put(cause))
        world.run(wait_s)
        facts.append(
            [(each["Host"], each["Fact"].partition("reports: ")[2]) for each in listed(world)]
        )
    told = [("a1", f"The handler keeps failing: {failed} (2 times in a row).")]
    assert facts == [[], told, [], [], told, []]


def test_a_program_that_is_restarted_after_each_error_is_listed_unless_its_lock_is_busy(world):
    async def busy(_):
        raise Conflict("the lock is not free")

    async def denied(_):
        raise Forbidden(DENIED)

    for count in range(4):
        assert count == 3 or not listed(world)
        start(world, world.leader(), busy, "raftreg lock free")
        start(world, world.leader(), denied, "raftreg lock jobs")
        world.run(10)
    (found,) = listed(world)
    assert "`raftreg lock jobs`" in found["Fact"]
    assert DENIED in found["Fact"]
    world.run(60)
    assert listed(world) == []


def test_a_template_is_named_after_the_deletion_of_its_policy_and_of_its_token(make_world):
    world = make_world(operator=OPERATOR, agents=1)
    server, agent = world.leader(), world.agents["a1"]
    rules = 'key_prefix "" { policy = "read" }'
    policy = world.json(server, "PUT", "acl/policy", {"Name": "app", "Rules": rules})
    token = world.json(server, "PUT", "acl/token", {"Policies": [{"Name": "app"}]})

    async def follow(client):
        async with asyncio.TaskGroup() as group:
            Follower(client, group, lambda _: None).use([Key("k")])

    start(world, agent, follow, "raftreg template in.j2", token=token["SecretID"])
    world.run(10)
    about = (f"token {token['AccessorID']}",)
    for path in (f"policy/{policy['ID']}", f"token/{token['AccessorID']}"):
        world.json(server, "DELETE", f"acl/{path}")
        world.run(70)
        (found,) = (each for each in listed(world) if each["Code"] == "program_failing")
        assert (found["Host"], "`raftreg template in.j2`" in found["Fact"]) == ("a1", True)
        own = agent.app.local.problems.all()
        assert [each.about for each in own if each.code == "program_failing"] == [about]


def test_an_attempt_hangs_only_while_a_change_waits(world):
    waiting, ends = [], asyncio.Event()

    async def handle(_):
        with attempt("The handler", lambda: bool(waiting)):
            await ends.wait()
        note("The handler", "", AT_CHANGES)
        await asyncio.Event().wait()

    async def end():
        ends.set()

    start(world, world.agents["a1"], handle)
    world.run(180)
    assert listed(world) == []
    waiting.append("change")
    world.run(35)
    assert listed(world)[0]["Fact"].endswith(": it has run for 3m, and a change waits.")
    world.spawn(end)
    world.run(11)
    assert listed(world) == []


@pytest.mark.parametrize(("run_s", "success"), [(1, ""), (1, RUNS_WELL), (25, RUNS_WELL)])
def test_the_success_of_a_new_process_ends_the_problem(world, run_s, success):
    async def fail(_):
        if run_s > 15:
            await asyncio.sleep(15)
            note("Its program", RUNS_WELL)
        await asyncio.sleep(run_s % 15)
        note("Its program", "job exited with code 1")

    async def work(_):
        note("Its program", success)
        await asyncio.Event().wait()

    for _ in range(5):
        start(world, world.leader(), fail)
        world.run(run_s + 4)
    assert len(listed(world)) == 1
    start(world, world.leader(), work)
    world.run(20)
    assert len(listed(world)) == (run_s > 15)  # the failed runs came this far, too
    world.run(25)
    assert listed(world) == []


@pytest.fixture
def standing(world, monkeypatch):
    """Give a function that starts a standing program on a1. It runs for a time, and may die."""
    monkeypatch.setattr(routes, "is_from_this_host", lambda _: True)

    def run(program, life_s, *, dies=False):
        async def work(client):
            await asyncio.sleep(life_s)
            if dies:
                monkeypatch.setattr(client, "request", lambda *_, **__: asyncio.sleep(0))

        start(world, world.agents["a1"], work, program, is_standing=True)

    return run


def test_a_standing_program_that_dies_is_a_warning_for_a_time(world, standing, monkeypatch):
    monkeypatch.setattr(routes, "FORGOTTEN_S", 200)
    standing("killed", 30, dies=True)
    standing("replaced", 30, dies=True)
    standing("stopped", 30)
    world.run(60)
    standing("replaced", 1000)
    world.run(80)
    (found,) = listed(world)
    assert (found["Host"], found["Warning"]) == ("a1", True)
    assert found["Fact"].startswith("`killed` no longer reports")
    world.run(100)
    assert listed(world) == []


@pytest.mark.parametrize("stall_s", [0, 3, 100])
def test_a_program_is_not_missed_after_a_restart_or_stall_of_its_agent(world, standing, stall_s):
    standing("runs", 1000)
    standing("stops meanwhile", 31)
    world.run(30)
    agent = world.agents["a1"]
    agent.pause(stall_s) if stall_s else restart(world, agent, 5)
    for _ in range(26):
        world.run(5)
        assert "program_failing" not in dict(names(world))


def test_reports_are_limited_marked_and_hide_no_other_sender(make_world):
    world = make_world(operator=OPERATOR, agents=1)
    agent = world.agents["a1"]
    other = world.json(world.leader(), "PUT", "acl/token", {})["SecretID"]

    def report(program, secret):
        body = msgspec.json.encode({"program": program, "attempts": [["It", "bad\n\x1b[2J"]]})
        return world.request(agent, "PUT", "agent/work", body, token=secret).status

    assert report("stranger", "made-up") == 403
    assert report("long" * 100, other) == 400
    for _ in range(3):
        assert {report(f"noisy-{number}", other) for number in range(20)} == {200}
        report("quiet", OPERATOR)
        world.run(10)
    found = listed(world)
    assert len(found) == SHOWN_MAX
    assert all(each["Warning"] and each["Fact"].isprintable() for each in found)
    assert any("`quiet` at " in each["Fact"] for each in found)


def test_heartbeats_that_keep_coming_late_are_a_warning(world):
    agent = world.agents["a1"]
    check = {"Name": "beat", "TTL": "10s", "Status": "passing"}
    world.request(agent, "PUT", "agent/check/register", check)
    for expiries in range(1, 4):
        world.run(12)
        world.request(agent, "PUT", "agent/check/pass/beat")
        world.run(6)
        assert names(world) == [("heartbeats_late", "host a1")] * (expiries == 3)
    assert listed(world)[0]["Fact"].startswith("The check beat of a1 keeps expiring")


def test_a_lease_that_keeps_expiring_is_a_warning(world):
    leader = world.leader()
    for expiries in range(1, 4):
        world.network.cut_off("a1")
        world.run_while(lambda: not lost(world), "an expiry", 60)
        world.network.heal()
        world.run(25)
        late = [each["Fact"] for each in listed(world, leader) if each["Code"] == "heartbeats_late"]
        assert len(late) == (expiries == 3)
    assert late[0].startswith("The lease of a1 keeps expiring")


def lost(world):
    return (
        world.leader().registry.state.catalog.check("a1", "serfHealth").status.value == "critical"
    )
