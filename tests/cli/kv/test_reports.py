"""A write names what it has replaced or deleted, and prints an undo only if that works."""

import asyncio
import json
import re
import shlex
from base64 import b64encode
from types import SimpleNamespace

import pytest

from raftreg.client.cluster import TxnAPI
from raftreg.client.kv import KVAPI
from raftreg.errors import Forbidden, NoLeader, UnknownOutcome
from raftreg_cli.kv import bulk
from raftreg_cli.kv.entry import Entry
from tests.cli.conftest import command_line
from tests.cli.history.conftest import client, server, shell

__all__ = ["client", "server", "shell"]
KEYS = [f"k/{number:03}" for number in range(520)]


def undo_of(ran):
    return shlex.split(ran.err.partition(": raftreg ")[2].partition("\n")[0], comments=True)


async def values(client):
    return {entry.key: entry.value for entry in await client.kv.list("k/")}


@pytest.fixture
async def file(client, tmp_path):
    """An export that creates 20 keys, replaces 372, and leaves a whole batch unchanged."""
    old = [
        Entry(key, 0, b"new" if 128 <= at < 256 else b"old") for at, key in enumerate(KEYS[:500])
    ]
    await bulk.import_entries(client, old, lambda _: None)
    rows = [{"key": key, "value": b64encode(b"new").decode()} for key in [*KEYS, KEYS[0]]]
    (tmp_path / "keys.json").write_text(json.dumps(rows))
    return str(tmp_path / "keys.json")


async def test_one_command_reverts_an_import_and_no_other_write(shell, client, file, monkeypatch):
    before, run, others = await values(client), TxnAPI.run, []

    async def beside_another_writer(self, operations):
        if "k/200" in str(operations) or "k/400" in str(operations):
            others.append(f"k/other-{len(others)}")
            await self._client.request("PUT", f"/v1/kv/{others[-1]}", data=b"x")
        return await run(self, operations)

    plan = await shell.row("kv", "import", file, "--dry-run")
    assert (plan["created"], len(plan["replaced"]), plan["unchanged"]) == (KEYS[500:], 372, 128)
    assert await values(client) == before
    with monkeypatch.context() as patch:
        patch.setattr(TxnAPI, "run", beside_another_writer)
        ran = await shell.run("kv", "import", file)
    assert ran.out == "Imported 521 keys.\n"
    assert ran.err.startswith("Keys: 20 created, 372 replaced (k/000, k/001, ")
    assert "128 unchanged.\nTo undo: " in ran.err
    assert (await shell.run("kv", "import", file)).err == "Keys: 520 unchanged.\n"
    undone = await shell.row(*undo_of(ran))
    assert (undone["restored"], undone["deleted"]) == (372, 20)
    assert await values(client) == before | dict.fromkeys(others, b"x")


@pytest.mark.parametrize("failure", [NoLeader, UnknownOutcome, None])
async def test_half_an_import_is_reverted(shell, client, file, monkeypatch, failure):
    before, run = await values(client), TxnAPI.run

    async def stopped(self, operations):
        if "k/300" in str(operations):
            if failure:
                raise failure("stopped")
            for task in asyncio.all_tasks():  # as Ctrl-C does
                if task.get_coro().__name__ == "connected":
                    task.cancel()
        return await run(self, operations)

    monkeypatch.setattr("asyncio.runners.Runner.run", interruptible(asyncio.Runner.run))
    with monkeypatch.context() as patch:
        patch.setattr(TxnAPI, "run", stopped)
        ran = await shell.run("kv", "import", file)
    assert ran.code
    assert ("may have been written" in ran.err) == (failure is UnknownOutcome)
    written = sum(before.get(key, value) != value for key, value in (await values(client)).items())
    assert (await shell.row(*undo_of(ran)))["restored"] == written == (128 if failure else 372)
    assert await values(client) == before


async def test_each_batch_of_unknown_outcome_is_named(shell, file, monkeypatch):
    async def lost(_self, _operations):
        await asyncio.sleep(0)
        raise UnknownOutcome("lost")

    monkeypatch.setattr(TxnAPI, "run", lost)
    ran = await shell.run("kv", "import", file)
    assert re.findall(r"kv history (\S+)", ran.err) == KEYS[:512:128]


async def test_sigterm_ends_an_import_with_its_undo(server, shell, client, tmp_path):
    (tmp_path / "many").write_text(json.dumps([{"key": f"k/{n}"} for n in range(50_000)]))
    words = command_line("kv", "import", str(tmp_path / "many"), "--http-addr", server.url)
    process = await asyncio.create_subprocess_exec(*words, stderr=asyncio.subprocess.PIPE)
    has_begun = asyncio.Event()
    server.machine.on_change(lambda *_: "k/0" in server.machine.state.kv.rows and has_begun.set())
    await has_begun.wait()
    process.terminate()
    err = (await process.communicate())[1].decode()
    assert process.returncode == 143, err
    assert (await shell.row(*undo_of(SimpleNamespace(err=err))))["deleted"] < 50_000
    assert await values(client) == {}


@pytest.mark.parametrize("failure", [NoLeader, TimeoutError, asyncio.CancelledError])
async def test_an_undo_that_cannot_be_verified_is_not_lost(shell, file, monkeypatch, failure):
    async def failing(*args):
        raise failure

    monkeypatch.setattr("asyncio.runners.Runner.run", interruptible(asyncio.Runner.run))
    monkeypatch.setattr("raftreg_cli.kv.undo_offer._skips", failing)
    ran = await shell.run("kv", "import", file)
    assert "# not verified" in ran.err
    assert (await shell.row(*undo_of(ran), "--dry-run"))["restored"] == 372


def interruptible(run):
    def wrapped(self, main):
        try:
            return run(self, main)
        except asyncio.CancelledError:
            raise KeyboardInterrupt from None

    return wrapped


async def test_no_whole_undo_is_promised_without_former_values(shell, client, file):
    await client.history.settings(keeps_values=False)
    assert "To undo a part: " in (await shell.run("kv", "import", file)).err
    await client.kv.put("k/000", "other")
    ran = await shell.run("kv", "import", file)
    assert (ran.code, "To undo" in ran.err) == (0, False)
    assert "519 unchanged.\nNo undo for k/000: its former value " in ran.err


async def test_an_export_of_the_past(shell, client, server):
    await client.kv.put("a", "old", flags=3)
    index, then = server.machine.state.index, await shell.run("kv", "export")
    await client.kv.put("a", "new")
    await client.kv.put("b", "new")
    assert (await shell.run("kv", "export", "--at", str(index))).out == then.out


async def test_a_deletion_names_its_folders(shell, client):
    for key in ("app", "app/web/a", "app/web/b", "app/db/a", "apps/a"):
        await client.kv.put(key, "1")
    ran = await shell.run("kv", "delete", "--recurse", "app")
    assert ran.out == "Deleted all keys under 'app/'.\n"
    assert ran.err.startswith("Deleted 4 keys: app, app/db/, app/web/.\nTo undo")


async def test_a_deletion_needs_no_permission_to_list(shell, client, monkeypatch):
    async def denied(*args, **options):
        raise Forbidden("Permission denied")

    await client.kv.put("a/1", "1")
    monkeypatch.setattr(KVAPI, "keys", denied)
    ran = await shell.run("kv", "delete", "--recurse", "a")
    assert (ran.code, await client.kv.get("a/1")) == (0, None)


async def test_a_person_is_told_of_a_lost_value(shell, client, monkeypatch):
    await client.kv.put("b", "1")
    assert (await shell.run("kv", "put", "b", "2")).err == ""
    monkeypatch.setattr("raftreg_cli.output.is_watched", lambda: True)
    for _ in range(2):
        assert (await shell.run("kv", "put", "a", "1")).err == ""
    for line in ("put a 2", "delete a"):
        await shell.row(*undo_of(await shell.run("kv", *line.split())))
        assert await client.kv.value("a") == b"1"
