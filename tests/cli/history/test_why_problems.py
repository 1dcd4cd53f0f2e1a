"""`why` with the list of problems, at a server without a history."""

import json
import re

import pytest

from raftreg.problems import Problem
from raftreg.runtime.clock import SystemClock
from tests.server.access_rig import token, turn_on
from tests.server.conftest import running

SUBJECTS = ("service db", "service Web", "host h1", "host h9", "service gone")


@pytest.fixture
async def server():
    async with running(SystemClock()) as api:
        found = [Problem("broken", f"It is {each}.", "Mend it.", subject=each) for each in SUBJECTS]
        found += [Problem("calls", "Calls fail.", "Run `raftreg why web`.", subject="service web")]
        api.server.context.own_problems.add_source(lambda: found)
        for node, check in (("h1", "disk"), ("h2", "serfHealth")):
            await api.register(node, "web", Checks=[{"CheckID": check, "Output": "no room"}])
        yield api


async def test_the_problems_of_the_service_and_its_hosts_are_told_once(shell):
    ran = await shell.run("why", "web")
    assert (ran.code, ran.out.count("no room"), "Problems may" in ran.err) == (0, 1, False)
    assert re.findall(r"Problem since .* It is (.*)\. Mend", ran.out) == ["service Web", "host h1"]
    assert "Calls fail.\n" in ran.out
    assert re.search("For host h2: .*`raftreg forget h2`", ran.out)
    found = await shell.row("why", "web")
    assert {each["Code"] for each in found["Problems"]} == {"broken", "calls", "host_silent"}
    assert found["ProblemsComplete"]


async def test_a_service_without_instances_keeps_its_exit_code(shell):
    ran = await shell.run("why", "gone")
    assert (ran.code, "It is service gone." in ran.err) == (4, True)


async def test_a_cut_list_still_has_the_problems_of_the_service(shell, monkeypatch):
    monkeypatch.setattr("raftreg.server.problems.ledger.OF_A_CODE_MAX", 1)
    ran = await shell.run("why", "web")
    assert ("It is service Web." in ran.out, "too many to list" in ran.err) == (True, True)


async def test_a_narrow_token_is_told_that_problems_may_be_missing(server, shell):
    await turn_on(server)
    secret = await token(server, 'service "web" { policy = "read" } node "h1" { policy = "read" }')
    ran = await shell.run("why", "web", "--json", f"--token={secret}")
    found = json.loads(ran.out)
    assert (ran.code, found["Problems"], found["ProblemsComplete"]) == (0, [], False)
    assert "this token may not read the whole list" in ran.err


async def test_other_programs_and_services_of_its_hosts_are_left_out(server, shell):
    facts = {
        "`raftreg run worker` reports: It fails.": "program_failing",
        "`raftreg run web` reports: It fails.": "program_failing",
        "Callers of web-db get ::1.": "address_unusable",
        "Callers of web get ::1.": "address_unusable",
    }
    found = [Problem(code, it, "", subject="host h1", part=it) for it, code in facts.items()]
    server.server.context.own_problems.add_source(lambda: found)
    out = (await shell.run("why", "web")).out
    assert [each in out for each in facts] == [False, True, False, True]
