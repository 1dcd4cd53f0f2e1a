"""`why`, `history` and `--at` against a server."""

import asyncio
import json
import re

import pytest

from tests.cli.conftest import command_line

NASTY = "\x1b[2J[bold]x"


async def register(client, node, status):
    """Register an instance of web, and return the index."""
    check = {"Name": "http", "ServiceID": "web", "Status": status, "Output": NASTY}
    service = {"Service": "web", "Port": 80}
    body = {"Node": node, "Address": "127.0.0.1", "Service": service, "Check": check}
    return str((await client.request("PUT", "/v1/catalog/register", json=body)).index)


async def test_why(shell, client):
    for node, status in (("h1", "passing"), ("h2", "critical"), ("h3", "passing")):
        await register(client, node, status)
    await client.catalog.deregister("h3", service_id="web")
    await shell.row("history")  # waits for the records
    first, out, removed = (await shell.run("why", "web")).out.splitlines()
    assert first == "1 of 2 instances is in discovery."
    assert re.match(r'web on h2  out since .* CES?T +check "http": .*\[bold\]x', out)
    assert out.isprintable()
    assert removed.startswith("web on h3  removed at ")
    assert len((await shell.row("why", "web"))["Instances"]) == 3
    ran = await shell.run("why", "wep")
    assert (ran.code, "did you mean 'web'?" in ran.err) == (4, True)


async def test_why_names_the_addresses_that_one_id_replaced(shell, client):
    for host in (1, 2, 3):
        service = {"Service": "cart", "ID": "cart-8080", "Address": f"10.0.0.{host}", "Port": 8080}
        body = {"Node": "h1", "Address": "127.0.0.1", "Service": service}
        await client.request("PUT", "/v1/catalog/register", json=body)
    assert "10.0.0.3:8080 replaced 10.0.0.2:8080" in (await shell.run("history")).out
    out = (await shell.run("why", "cart")).out
    assert re.findall("replaced at .* address (.*):8080", out) == ["10.0.0.2", "10.0.0.1"]


async def test_lookup_at(shell, client):
    good, bad = await register(client, "h1", "passing"), await register(client, "h1", "critical")
    assert "\ufffd[2J[bold]x (details: `raftreg why web`)" in (await shell.run("lookup", "web")).err
    ran = await shell.run("lookup", "web", "--plain", "--at", good)
    assert (ran.code, ran.out, ran.err) == (0, "127.0.0.1:80\n", f"As of index {good}.\n")
    assert (await shell.run("lookup", "web", "--at", bad)).code == 4
    assert len(await shell.row("lookup", "web", "--at", bad, "--all")) == 1


async def test_a_service_is_erased_by_its_name(shell, server):
    await server.register("n1", "web")
    ran = await shell.run("history", "erase", "--service", "web")
    assert ("'web' and 'web-sidecar-proxy'" in ran.out, "still registered" in ran.err) == (1, 1)
    assert (await shell.run("history", "erase", "--node", "n2")).code == 4
    for words in ("", "a --service web", "--service web --node n1", "--node n1 --recurse"):
        assert (await shell.run("history", "erase", *words.split())).code == 2


async def test_former_values_until_they_are_erased(shell, client):
    for value in ("old", "new"):
        await client.kv.put("a/b", value)
    await client.kv.put("a/c", "")
    at = f"--at={(await shell.row('kv', 'history', 'a/b'))['Changes'][0]['Index']}"
    assert (await shell.run("kv", "get", "a/b", at)).out == "old"
    assert (await shell.run("kv", "get", "a/c", at)).code == 4
    assert await shell.row("kv", "list", "a/", "--keys", at) == ["a/b"]
    assert [row["Value"] for row in await shell.row("kv", "list", at)] == ["b2xk"]
    ran = await shell.run("history", "erase", "a/", "--recurse")
    assert re.search("snapshots that you have saved.*\n.*still has a present value", ran.err)
    ran = await shell.run("kv", "get", "a/b", at)
    assert (ran.code, ran.out, "erased" in ran.err) == (4, "", True)
    await client.kv.delete("a/b")
    ran = await shell.run("history", "erase", "a/b")
    assert (ran.code, "present value" in ran.err) == (0, False)


async def test_values(shell):
    for state in ("off", "on"):
        await shell.row("history", "values", state, "--yes")
        assert await shell.row("history", "values") == {"keeps_values": state == "on"}


async def test_filters_and_limit(shell, client):
    async def names(*options):
        return [change["Name"] for change in (await shell.row("history", *options))["Changes"]]

    for key in ("a", "a/1", "ab", NASTY):
        await client.kv.put(key, "")
    index = (await client.kv.get("a")).modify_index
    assert await names("--key=a") == ["a"]
    assert await names("--key=a/") == ["a/1"]
    assert await names("--prefix=a", "--limit=2") == ["a/1", "ab"]
    assert await names(f"--since={index}", f"--until={index + 1}") == ["a/1"]
    ran = await shell.run("history", "--limit=1")
    assert ("[bold]x" in ran.out, "\x1b" in ran.out, "older" in ran.err) == (True, False, True)


async def test_follow(server, client):
    await client.kv.put("a/0", "")
    words = command_line("history", "-f", "--json", "--key=a/", f"--http-addr={server.url}")
    process = await asyncio.create_subprocess_exec(*words, stdout=asyncio.subprocess.PIPE)
    try:
        for number in range(3):
            while "Gap" in (line := json.loads(await process.stdout.readline())):
                assert line["Gap"]["FromTime"] is None
            assert line["Name"] == f"a/{number}"
            await client.kv.put(f"a/{number + 1}", "")
    finally:
        process.terminate()
        await process.communicate()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("history --since 10m ago", "Put quotes around a time"),
        ("history --since 03/04/2026", "year-month-day"),
        ("history --since 99999999999d", "out of range"),
        ("history --since 1798864122", "write '2027-01-02T04:28:42Z'"),
        ("history --follow --since 20270102", "no index 20270102"),
        ("history --follow --until 1", "exclude each other"),
        ("history --key a --prefix b", "exclude each other"),
    ],
)
async def test_usage_errors(shell, words, message):
    ran = await shell.run(*words.split())
    assert (ran.code, message in ran.err) == (2, True), ran


def test_status_has_a_line(raftreg_here):
    assert re.search(r"\nHistory +since .* on dev-1", raftreg_here("status").out)
