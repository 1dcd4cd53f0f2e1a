"""`raftreg kv undo`, and the hint of `kv delete --recurse`."""

import shlex

from raftreg.client import kv_op
from raftreg.errors import NoLeader
from raftreg.model import KV_VALUE_BYTES_MAX
from raftreg_cli.history import undo
from raftreg_cli.kv.bulk import get_all, import_entries
from raftreg_cli.kv.entry import Entry


async def deleted(shell, client, count, value=b""):
    """Write keys, delete them, and return the arguments of the printed undo command."""
    entries = [Entry(f"a/{number}", number, value) for number in range(count)]
    await import_entries(client, entries, lambda _: None)
    ran = await shell.run("kv", "delete", "--recurse", "a/")
    assert ran.out == f"{'Deleted all' if count else 'There were no'} keys under 'a/'.\n"
    return shlex.split(ran.err.partition(": raftreg ")[2])


async def test_a_tree_returns_without_keys_that_changed_or_had_a_ttl(shell, client, server):
    await client.kv.put("a/0-ttl", "1", ttl_s=3600)
    words = await deleted(shell, client, 1204)
    await client.kv.put("a/7", "new")
    skipped = "Skipped a/0-ttl: it had a TTL.\nSkipped a/7: it has changed since.\n"
    assert (await shell.run(*words, "--dry-run")).out.startswith("Would restore 1,203 keys.")
    assert await client.kv.keys("a/") == ["a/7"]
    ran = await shell.run(*words)
    assert (ran.code, ran.out) == (5, f"Restored 1,203 keys.\n{skipped}")
    assert ((await client.kv.get("a/9")).flags, await client.kv.value("a/7")) == (9, b"new")
    index = server.machine.state.index
    assert (await shell.run(*words)).out.endswith(f"Already as before: 1,203 keys.\n{skipped}")
    assert server.machine.state.index == index


async def test_the_largest_values(shell, client):
    value = b"\xff" * KV_VALUE_BYTES_MAX
    words = await deleted(shell, client, 5, value)
    assert (await shell.row(*words))["restored"] == 5
    assert [entry.value for entry in await client.kv.list("a/")] == [value] * 5


async def test_a_transaction(shell, client):
    await client.txn.run([kv_op("set", "a", "1"), kv_op("set", "b", "2")])
    await client.txn.run([kv_op("set", "a", "3"), kv_op("delete", "b"), kv_op("set", "c", "4")])
    index = str((await client.kv.get("c")).modify_index)
    ran = await shell.run("kv", "undo", index)
    assert ran.out == f"Restored 2 keys.\nDeleted 1 key that index {index} created.\n"
    assert {entry.key: entry.value for entry in await client.kv.list()} == {"a": b"1", "b": b"2"}
    assert (await shell.row("kv", "undo", index))["unchanged"] == 3


async def test_a_concurrent_write_wins(shell, client, monkeypatch):
    async def overtaken(own, keys):
        found = await get_all(own, keys)
        await own.kv.put("a/1", "new")
        return found

    monkeypatch.setattr(undo, "get_all", overtaken)
    ran = await shell.run(*await deleted(shell, client, 3))
    assert ran.out == "Restored 2 keys.\nSkipped a/1: it has changed since.\n"
    assert await client.kv.value("a/1") == b"new"


async def test_an_undo_that_stopped_can_be_finished(shell, client, monkeypatch):
    async def failing(self, own, due):
        if any(former.key == "a/99" for former in due):
            raise NoLeader
        await write(self, own, due)

    words, write = await deleted(shell, client, 400), undo._Undo._write
    monkeypatch.setattr(undo._Undo, "_write", failing)
    ran = await shell.run(*words)
    assert (ran.code, "Repeat the command" in ran.err) == (6, True)
    monkeypatch.setattr(undo._Undo, "_write", write)
    await shell.run(*words)
    assert len(await client.kv.keys("a/")) == 400


async def test_only_a_possible_undo_is_offered(shell, client, server):
    await client.kv.put("a/1", "1")
    ran = await shell.run("kv", "delete", "--recurse", "a/", "--http-addr", server.url)
    assert ran.err.endswith(f" --http-addr {server.url}\n")
    assert await deleted(shell, client, 0) == []
    assert (await shell.run("kv", "undo", str(server.machine.state.index))).code == 4
    await client.history.settings(keeps_values=False)
    assert await deleted(shell, client, 1) == []


async def test_a_key_that_was_deleted_again_does_not_return_outdated(shell, client):
    first = await deleted(shell, client, 2, b"outdated")
    await client.kv.put("a/0", "new")
    await client.kv.delete("a/0")
    ran = await shell.run(*first)
    assert (ran.code, ran.out) == (5, "Restored 1 key.\nSkipped a/0: it has changed since.\n")
    assert await client.kv.keys("a/") == ["a/1"]


async def test_writes_are_undone_one_after_another(shell, client, server):
    values, indexes = [None, b"1", b"2", None, b"3", b"4"], []
    for value in values[1:]:
        await (client.kv.put("a", value) if value else client.kv.delete("a"))
        indexes.append(server.machine.state.index)
    assert (await shell.run("kv", "undo", str(indexes[-2]))).code == 5
    for index, value in reversed([*zip(indexes, values, strict=False)]):
        assert (await shell.run("kv", "undo", str(index))).code == 0
        assert [entry.value for entry in await client.kv.list()] == [value] * bool(value)


async def test_an_undone_write_hides_no_earlier_one(shell, client, server):
    first = await deleted(shell, client, 1, b"outdated")
    await client.kv.put("a/0", "new")
    await client.kv.delete("a/0")
    await client.kv.put("a/0", "newest")
    await shell.row("kv", "undo", str(server.machine.state.index))
    assert (await shell.run(*first)).code == 5


async def test_invalid_indexes(shell):
    for text in ("0", "", "x", "5-3", "1,", "1-2-3", "9" * 5000):
        assert (await shell.run("kv", "undo", text)).code == 2, text
    assert "no index" in (await shell.run("kv", "undo", f"1-{10**17}")).err
