"""Gaps, a server of Consul and a missing leader, from scripted servers."""

import msgspec
import pytest
from aiohttp import web

from raftreg.client.history.records import Gap, HistoryStatus
from raftreg.errors import NoLeader
from raftreg_cli.history.reading import status_text
from tests.cli.access.test_commands import Shell
from tests.client.rigs import fails, running, says

GAP = {"Of": ["keys"], "FromTime": "2020-01-02T11:10:00Z", "ToTime": "2020-01-02T11:13:59.200Z"}
END = "2020-01-02 12:14:00 CET"
MISSING = f"no records from 2020-01-02 12:10:00 CET to {END}"


@pytest.fixture
def run(tmp_path):
    async def against(words, *script):
        async with running(*script) as server:
            return await Shell(server.address, tmp_path).run(*words.split())

    return against


async def test_without_a_leader_a_stale_answer_names_its_gap(run):
    async def only_stale(request):
        step = says(
            {"Changes": [], "Hidden": "", "Unknown": "", "Gaps": [GAP, GAP | {"Of": ["other"]}]}
        )
        return await (step if "stale" in request.query else fails(500, NoLeader.TEXT))(request)

    ran = await run("history --json --timeout=4s", only_stale)
    assert (ran.code, ran.err) == (1, f"may be incomplete: {MISSING}\n")


@pytest.mark.parametrize(("options", "code"), [("", 0), ("--since=2019-01-01", 1)])
async def test_the_beginning_is_a_gap_only_with_since(run, options, code):
    ran = await run(
        f"history {options}",
        says({"Changes": [], "Hidden": "", "Unknown": "", "Gaps": [GAP | {"FromTime": None}]}),
    )
    assert (ran.code, f"no records of keys before {END}" in ran.err) == (code, True)


@pytest.mark.parametrize("words", ["lookup web", "kv get a", "kv list", "kv list --keys"])
async def test_an_empty_past_with_a_gap_is_not_certain(run, words):
    async def empty(_):
        gaps = f"{GAP['FromTime']}/{GAP['ToTime']}"
        headers = {"X-Raftreg-History-Index": "5", "X-Raftreg-History-Gaps": f"{gaps}, {gaps}"}
        return web.json_response([], headers=headers)

    ran = await run(f"{words} --at=5", empty)
    assert (ran.code, ran.err.count(MISSING)) == (1, 1)


async def test_gone_has_a_local_time(run):
    ran = await run("kv get a --at=2d", fails(410, f"history begins at {GAP['ToTime']} (index 7)"))
    assert (ran.code, ran.err) == (4, f"Error: history begins at {END} (index 7)\n")


async def test_a_server_without_history(run):
    ran = await run("kv get a --at=5", says([{"Key": "a", "Value": "b2xk"}]))
    assert (ran.code, ran.out, "has no history" in ran.err) == (4, "", True)
    ran = await run("kv delete --recurse a/", *map(says, (["a/1"], True)), fails(404, ""))
    assert (ran.code, ran.err) == (0, "Deleted 1 key: a/1.\n")


async def test_why_adds_refused_registrations(run):
    problems = [
        {"Code": code, "Fact": fact, "Remedy": "", "Warning": False}
        for code, fact in (("registration_refused", "No."), ("other", "Disk."))
    ]
    report = says({"Node": "h1", "Server": False, "Complete": True, "Problems": problems})
    why = says({"Instances": []})
    ran = await run("why web --token=t", why, says([]), says([]), report, says(""), says({}))
    note, _, error = ran.err.partition("\n")
    assert note.startswith("The list of problems is not available")
    assert (ran.code, error) == (4, "Error: no service 'web' is registered\nOn h1: No.\n")


def test_the_line_of_status():
    gap = msgspec.convert(GAP, Gap)
    status = HistoryStatus("s1", "disk full", True, gap.to_time, (gap,), 0, 1)
    assert status_text(status) == f"since {END} on s1; {MISSING}; disk full"
    assert status_text(HistoryStatus("s1", "", True, None, (), 0, 0)) == "off on s1"
    assert status_text(None) == ""
