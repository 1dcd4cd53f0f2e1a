"""The commands of an auditor. An empty answer means that nothing has happened."""

import pytest

from raftreg.core.history.spans import Span
from raftreg.server.history.folder import Folder
from raftreg.server.history.routes import HistoryRoutes
from tests.server.access_rig import MANAGEMENT, by, put_policy, token, turn_on
from tests.server.history.test_audit import AUDITOR, admit


@pytest.fixture(autouse=True)
async def _auditor(server, shell):
    await turn_on(server)
    await admit(server, "bob", "bob's")
    shell.env["CONSUL_HTTP_TOKEN"] = await token(server, AUDITOR, "auditor")


async def test_old_and_new_by_a_person(server, shell):
    path = f"/v1/acl/policy/{await put_policy(server, 'key "a" { policy = "read" }')}"
    body = {"Name": "test", "Rules": 'key "a" { policy = "write" }'}
    await server.json("PUT", path, json=body, **by("bob's"))
    _, change, values = (await shell.run("history", "--by", "bob")).out.splitlines()
    assert change.endswith('changed policy "test"  bob with token "person bob" from 127.0.0.1')
    assert values == '    key "a" "read" -> "write"'
    (change,) = (await shell.row("history", "--by", "bob"))["Changes"]
    assert change["Differences"] == [{"Path": 'key "a"', "Old": "read", "New": "write"}]


async def test_only_a_right_filter_gives_an_empty_success(server, shell):
    async def code(words):
        return (await shell.run("history", *words.split())).code

    for method in ("PUT", "DELETE"):
        await server.json(method, "/v1/kv/gone", **by(MANAGEMENT))
    now = server.machine.state.index
    assert [await code("--by bob"), await code(f"--key gone --since {now}")] == [0, 0]
    for option in ("by", "key", "prefix", "service", "node", "accessor"):
        assert await code(f"--{option} abcdef01") == 4, option
    assert [await code("--accessor bob"), await code("--since 1h --until 2h")] == [2, 2]
    shell.env["CONSUL_HTTP_TOKEN"] = await token(server, "")
    for words in ("", "--by bob", "--key gone", "--prefix g", "--service a", "--node a"):
        assert await code(words) == 3, words


async def test_a_range_before_the_oldest_record_is_incomplete(shell, monkeypatch):
    monkeypatch.setattr(Folder, "gaps", lambda of, _: [("keys", Span(1, 2, 0, of.now_ms))])
    for words in ("--until 40d", "--since 41d --until 40d", "--since 40d"):
        ran = await shell.run("history", *words.split())
        assert (ran.code, "may be incomplete" in ran.err) == (1, True), words


async def test_a_server_of_0_5_gives_no_empty_success(shell, monkeypatch):
    async def page(self, reading, *_):
        return reading.reply(1, {"Changes": [], "Cursor": "", "Gaps": []})

    monkeypatch.setattr(HistoryRoutes, "_page", page)
    for words in ("--by=bob", "--accessor=abcdef01", "--key=a"):
        ran = await shell.run("history", words)
        assert (ran.code > 0, "server of 0.5" in ran.err) == (True, True), ran


async def test_match_says_who_can_be_a_caller(server, shell):
    for source, action in {"api": "allow", "web": "deny"}.items():
        path = f"/v1/connect/intentions/exact?source={source}&destination=payment"
        await server.json("PUT", path, json={"Action": action}, **by(MANAGEMENT))
    await token(server, 'service "web" { policy = "write" }', "web")
    out = (await shell.run("intention", "match", "payment")).out
    assert "2 tokens of this datacenter may act as api:" in out
    assert ('bob with token "person bob"' in out, "act as web" in out) == (True, False)
    shell.env["CONSUL_HTTP_TOKEN"] = await token(server, 'service "payment" { policy = "read" }')
    ran = await shell.run("intention", "match", "payment")
    assert (ran.code, "bob" in ran.out, "Left out" in ran.err) == (0, False, True)
