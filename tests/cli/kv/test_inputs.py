"""Empty results, and import files that people write."""

import asyncio
import json
import subprocess
import sys
from base64 import b64encode

import pytest

from tests.cli.history.conftest import client, server, shell

__all__ = ["client", "server", "shell"]


async def test_each_command_on_an_empty_result(shell, client, tmp_path):
    (tmp_path / "none.json").write_text("[]")
    index = (await client.request("DELETE", "/v1/kv/app/", params={"recurse": ""})).index
    for line, code, text in (
        ("delete --recurse app/", 0, "There were no keys under 'app/'."),
        ("delete app", 0, "There was no key"),
        ("get app", 4, "there is no key"),
        (f"get app --at {index}", 4, "there was no key"),
        ("renew app", 4, "there is no key"),
        ("cas app 7 x", 5, "nothing was changed"),
        ("list app/ --json", 0, "[]"),
        ("list app/ --keys --json", 0, "[]"),
        (f"list app/ --at {index} --json", 0, "[]"),
        ("history app/", 4, "no such change is recorded"),
        (f"undo {index}", 4, "no key"),
        ("export", 9, "would be empty"),
        (f"export /app/ --file {tmp_path}/out --at {index}", 9, "would be empty"),
        (f"import {tmp_path}/none.json", 0, "Imported 0 keys"),
    ):
        ran = await shell.run("kv", *line.split())
        assert (ran.code, text in ran.out + ran.err) == (code, True), (line, ran)


@pytest.fixture
async def imports(shell, client, tmp_path):
    """Imports rows into a store in which the key "a" has the value "old"."""

    async def run(*rows):
        (tmp_path / "keys.json").write_text(json.dumps(rows))
        return await shell.run("kv", "import", str(tmp_path / "keys.json"))

    await client.kv.put("a", "old")
    return run


async def test_field_names_in_any_case(imports, client):
    ran = await imports({"key": "a", "Value": "bmV3", "other": None}, {"KEY": "folder/"})
    assert [entry.value for entry in await client.kv.list("")] == [b"new", b""]
    assert ran.code == 0


async def test_the_response_of_the_api_is_imported(imports, client):
    await client.kv.put("b", "", flags=2**64 - 1, ttl_s=3600)
    rows = (await client.request("GET", "/v1/kv/", params={"recurse": ""})).json(list)
    await client.kv.put("b", "later")
    assert (await imports(*rows)).err.startswith(
        "Keys: 1 replaced (b), 1 unchanged.\nTo undo: raftreg kv undo "
    )
    found = [(each.value, each.flags, each.ttl_ms) for each in await client.kv.list("")]
    assert found == [(b"old", 0, 0), (b"", 2**64 - 1, 3_600_000)]


async def test_no_slip_empties_a_value(imports, client):
    for row, text in (
        ({"key": "a"}, "would empty"),
        ({"key": "a", "value": None}, "would empty"),
        ({"key": "b", "vaule": "bmV3"}, "'vaule'"),
        ({"key": "a", "value": "bmV3", "Value": ""}, "twice"),
        ({"key": "a", "value": "bmV3", "flag": 1}, "'flag'"),
        ({"key": "a", "value": 0}, "entry 2"),
        ({"key": "a", "value": "plain text"}, "base64"),
        ({"key": "a", "value": "", "flags": -1}, "flags"),
    ):
        ran = await imports({"key": "first", "value": ""}, row)
        assert (ran.code > 0, text in ran.err) == (True, True), (row, ran)
    assert [entry.value for entry in await client.kv.list("")] == [b"old"]


@pytest.mark.parametrize(
    ("row", "text"),
    [
        ({"key": "é" * 4097}, "longer than 8192"),
        ({"key": "/"}, "empty"),
        ({"key": "/raftreg/rollouts/web"}, "rollouts only"),
        ({"Key": "b", "Value": "eHh4" * 174_763}, "larger than 524288"),
        ({"key": "b", "flags": 2**64}, "flags"),
        ({"key": "b", "ttl_ms": 999}, "TTL"),
        ({"key": "b", "ttl_ms": -1}, "TTL"),
        ({"Key": "b", "TTL": "9000h"}, "TTL"),
    ],
)
async def test_what_servers_refuse_is_found_before_the_first_write(imports, client, row, text):
    ran = await imports(*({"key": f"k/{number}", "value": ""} for number in range(200)), row)
    assert (ran.code, "keys.json, entry 201" in ran.err, text in ran.err) == (2, True, True), ran
    assert await client.kv.keys("") == ["a"]


@pytest.mark.parametrize("key", [b"/raftreg/rollouts/web", b"//", b"k" * 8193])
async def test_the_output_of_etcdctl_is_checked_first(shell, client, key):
    keys = [*(b"k/%d" % number for number in range(200)), key]
    rows = [{"key": b64encode(each).decode(), "value": "eA=="} for each in keys]
    ran = await shell.run("kv", "import", stdin=json.dumps({"header": {}, "kvs": rows}))
    assert (ran.code in (2, 9), await client.kv.keys("")) == (True, []), ran


async def test_entries_that_contradict_each_other_are_named(imports, client):
    ran = await imports({"key": "a", "value": "MQ=="}, {"key": "a", "value": "Mg=="})
    assert ran.err.startswith("Entries differ for a: the last one counts.\n")
    assert await client.kv.value("a") == b"2"


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("kv import one.json", 0, "Imported 1 keys"),
        ("kv import < one.json", 0, "Imported 1 keys"),
        ("kv import sparse", 2, "sparse is larger than"),
        ("kv import < sparse", 2, "stdin is larger than"),
        ("kv import /dev/zero", 2, "does not fit into memory"),
        ("kv put a - < /dev/zero", 2, "stdin is larger than"),
        ("config write - < /dev/zero", 2, "stdin is larger than"),
        ("acl policy create p --rules - < /dev/zero", 2, "stdin is larger than"),
    ],
)
async def test_memory_follows_the_file(server, tmp_path, line, code, text):
    (tmp_path / "one.json").write_text('[{"key": "a", "value": ""}]')
    with (tmp_path / "sparse").open("wb") as file:
        file.truncate(2 << 30)
    child = await asyncio.create_subprocess_shell(
        f"ulimit -v 400000; exec {sys.prefix}/bin/raftreg {line} --http-addr {server.url}",
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    output = (await child.communicate())[0].decode()
    assert (child.returncode, text in output) == (code, True), output
