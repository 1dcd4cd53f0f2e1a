"""In a script, a command on keys or backups does what it says, or nothing."""

import json

import pytest

from raftreg.runtime.clock import SystemClock
from tests.cli.access.test_commands import Shell
from tests.cli.history.conftest import client, server, shell
from tests.server.conftest import running

__all__ = ["client", "server", "shell"]
KEYS = ["app", "app-dev/a", "app/a", "app/b/c"]


@pytest.fixture
async def run(shell, client, tmp_path, monkeypatch):
    """Runs a line in an empty folder. Each of `KEYS` had the value "old", and now has "new"."""
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    for value in ("old", "new"):
        for key in KEYS:
            await client.kv.put(key, value)

    async def line(text, stdin="", on=shell):
        return await on.run(*(word.strip("'") for word in text.split()), stdin=stdin)

    return line


@pytest.fixture
async def former(run, client):
    """Returns the keys whose value "old" is still in the history."""
    index = (await client.kv.get(KEYS[0])).modify_index - 1

    async def find():
        return [key for key in KEYS if (await run(f"kv get {key} --at {index}")).out == "old"]

    assert await find() == KEYS
    return find


@pytest.fixture
async def other(tmp_path):
    """Commands for a cluster that has started empty."""
    async with running(SystemClock(), seed=8, server_id="other") as api:
        yield Shell(api.url, tmp_path)


@pytest.mark.parametrize("key", ["''", "/"])
async def test_all_keys_are_deleted_only_with_yes(run, client, key):
    assert ((await run(f"kv delete --recurse {key}")).code, await client.kv.keys()) == (9, KEYS)
    await client.kv.put("vault/a", "1")
    assert (await run(f"kv delete --recurse {key} --yes")).code == 5
    assert await client.kv.keys() == [*KEYS, "vault/a"]
    assert (await run("kv delete --recurse vault")).code == 0
    assert ((await run(f"kv delete --recurse {key} --yes")).code, await client.kv.keys()) == (0, [])


@pytest.mark.parametrize(("key", "left"), [("app", KEYS[1:2]), ("/app/", KEYS[:2]), ("ap", KEYS)])
async def test_a_deletion_takes_no_neighbour(run, client, key, left):
    ran = await run(f"kv delete --recurse {key}")
    assert (ran.code, await client.kv.keys()) == (0, left)
    if left != KEYS:
        assert (await run(ran.err.partition("To undo: raftreg ")[2])).code == 0
    assert await client.kv.keys() == KEYS


async def test_the_beginning_of_a_name_is_no_folder(run, client):
    assert ((await run("kv delete --recurse app-")).code, await client.kv.keys()) == (4, KEYS)


@pytest.mark.parametrize(
    ("words", "code", "left"),
    [
        ("erase --recurse ''", 9, KEYS),
        ("erase --recurse /", 9, KEYS),
        ("erase --recurse / --yes", 0, []),
        ("erase --recurse app", 0, KEYS[1:2]),
        ("erase --recurse app/", 0, KEYS[:2]),
        ("erase --recurse app/b", 0, KEYS[:3]),
        ("erase --recurse app/a", 0, [*KEYS[:2], KEYS[3]]),
        ("erase --recurse ap", 4, KEYS),
        ("erase /app/b/c", 0, KEYS[:3]),
        ("erase app/", 2, KEYS),
        ("erase app/b", 4, KEYS),
        ("values off", 9, KEYS),
        ("values off --yes", 0, []),
    ],
)
async def test_an_erasure(run, former, words, code, left):
    ran = await run(f"history {words}")
    assert (ran.code, await former()) == (code, left)
    assert bool(ran.out) == (code == 0)


async def test_values_that_are_off_need_no_yes(run, client):
    await client.history.settings(keeps_values=False)
    assert (await run("history values off")).code == 0


async def test_a_missing_value_empties_no_key(run, client):
    for line in ("kv put app", f"kv cas app {(await client.kv.get('app')).modify_index}"):
        assert ((await run(line)).code, await client.kv.value("app")) == (2, b"new")
    for line in ("kv put flag", "kv put flag", "kv put app ''"):
        assert ((await run(line)).code, await client.kv.value(line.split()[2])) == (0, b"")


SLASHED = (
    "kv put /app/a 1",
    "kv get /app/a",
    "kv list /app/ --keys",
    "kv renew /app/a --ttl 1h",
    "kv export /app/",
    "kv history /app/a",
    "history --key /app/",
    "history --prefix /app/",
    "history erase /app/a",
    "kv delete /app/a",
    "kv cas /app/a 0 1",
    "kv delete --recurse /app/",
)


async def test_each_command_drops_a_leading_slash(run, client):
    for line in SLASHED:
        ran = await run(line)
        assert (ran.code, bool(ran.out), "/app" in ran.out) == (0, True, False), (line, ran)
    assert await client.kv.keys() == KEYS[:2]


async def test_keys_that_have_the_slash_need_the_option(run, client):
    before = await client.kv.list("app")
    await client.kv.put("/app/a", "0")
    for line in SLASHED:
        ran = await run(line)
        assert (ran.code, "--keep-slash" in ran.err) == (2, True), (line, ran)
    assert [row["key"] for row in json.loads((await run("kv export /")).out)] == ["/app/a", *KEYS]
    for line in SLASHED:
        assert (await run(f"{line} --keep-slash")).code == 0, line
    assert await client.kv.list() == before


@pytest.mark.parametrize(
    ("options", "key", "code", "written"),
    [
        ("--prefix staging", "web/a", 0, ["staging/web/a"]),
        ("--prefix /staging/", "/web/a", 0, ["staging/web/a"]),
        ("--prefix old-", "web/a", 0, ["old-web/a"]),
        ("", "/web/a", 9, []),
        ("--dry-run", "/web/a", 0, []),
        ("--yes", "/web/a", 0, ["web/a"]),
        ("--keep-slash", "/web/a", 0, ["/web/a"]),
        ("--etcd-prefix db/", "web/a", 2, []),
    ],
)
async def test_the_names_of_imported_keys(run, client, options, key, code, written):
    ran = await run(f"kv import {options}", json.dumps([{"key": key, "value": "MQ=="}]))
    assert (ran.code, [*set(await client.kv.keys()) - set(KEYS)]) == (code, written)


async def test_an_export_loses_no_former_one(run, client, other, tmp_path):
    file, previous = tmp_path / "work/keys.json", tmp_path / "work/keys.json.previous"
    assert (await run("kv export --file keys.json")).code == 0
    good = file.read_text()
    for line in ("kv export", "kv export --file keys.json", "kv export --file new.json"):
        ran = await run(line, on=other)
        assert (ran.code, ran.out) == (9, "")
    assert ([*file.parent.iterdir()], file.read_text()) == ([file], good)
    assert json.loads((await run("kv export --yes", on=other)).out) == []

    await run("kv put stray 1", on=other)
    for _ in range(2):
        assert (await run("kv export --file keys.json", on=other)).code == 0
    assert ("stray" in file.read_text(), previous.read_text()) == (True, good)
    assert {each.stat().st_mode & 0o777 for each in (file, previous)} == {0o600}


async def test_a_snapshot_replaces_only_an_earlier_one_of_its_cluster(run, client, other, tmp_path):
    file = tmp_path / "work/a.snap"
    file.touch()  # as by mktemp
    for value in "12":
        await client.kv.put("app", value)
        assert (await run("snapshot save a.snap")).code == 0
    good = file.read_bytes()
    ran = await run("snapshot save a.snap", on=other)
    assert (ran.code, "ANOTHER cluster" in ran.err, file.read_bytes()) == (9, True, good)
    assert (await run("snapshot save a.snap --yes", on=other)).code == 0
    assert file.read_bytes() != good
    file.write_text("notes")
    assert ((await run("snapshot save a.snap")).code, file.read_text()) == (9, "notes")
    assert [*file.parent.iterdir()] == [file]


async def test_a_lagging_server_replaces_no_later_snapshot(run, tmp_path):
    await run("snapshot save a.snap")
    async with running(SystemClock()) as behind:  # it has the same ids
        ran = await run("snapshot save --stale a.snap", on=Shell(behind.url, tmp_path))
    assert (ran.code, "later snapshot" in ran.err) == (9, True)


async def test_only_the_snapshot_of_another_cluster_needs_yes(run, client, other):
    await run("snapshot save own.snap")
    await run("snapshot save other.snap", on=other)
    for options, code, keys in (("", 9, KEYS), ("--keep-tokens", 9, KEYS), ("--yes", 0, [])):
        ran = await run(f"snapshot restore other.snap {options}")
        assert (ran.code, await client.kv.keys()) == (code, keys)
    assert ((await run("snapshot restore own.snap")).code, await client.kv.keys()) == (0, KEYS)


async def test_yes_does_not_give_up_the_undo_of_a_restore(run, tmp_path):
    await run("snapshot save a.snap")
    (tmp_path / "undo").write_text("no directory")
    async with running(SystemClock(), seed=8, server_id="new", undo_dir=tmp_path / "undo") as api:
        for option, code, keys in (("", 5, []), ("--no-undo", 0, KEYS)):
            ran = await run(f"snapshot restore a.snap --yes {option}", on=Shell(api.url, tmp_path))
            assert (ran.code, sorted(api.machine.state.kv.rows)) == (code, keys)
