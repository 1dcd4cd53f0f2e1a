"""Commands on many keys send few requests, and adapt them to what a server takes."""

import asyncio
import json
import shlex
from collections import Counter

import pytest

from raftreg.client.requester import Requester
from raftreg.errors import NoLeader, RaftregError, TooLarge
from raftreg_cli.batches import CONCURRENT, write_keys
from raftreg_cli.kv import bulk
from raftreg_cli.kv.entry import Entry
from tests.cli.history.conftest import client, server, shell

__all__ = ["client", "server", "shell"]


def keys(count):
    return [f"k/{number:04}" for number in range(count)]


def rows(names):
    return [{"key": name, "flags": 0, "value": "eA=="} for name in names]


async def fill(client, names):
    await bulk.import_entries(client, [Entry(name, 0, b"x") for name in names], lambda _: None)


@pytest.fixture
def sent(monkeypatch):
    """Counts the requests by their method and the first word of their path."""
    counts, request = Counter(), Requester.request

    async def counted(self, method, path, **options):
        counts[f"{method} {path.split('/')[2]}"] += 1
        return await request(self, method, path, **options)

    monkeypatch.setattr(Requester, "request", counted)
    return counts


@pytest.mark.parametrize("count", [200, 2000])
async def test_an_export_takes_two_requests(shell, client, sent, count):
    await fill(client, keys(count))
    sent.clear()
    assert json.loads((await shell.run("kv", "export")).out) == rows(keys(count))
    assert sent == {"GET kv": 2}


@pytest.mark.parametrize("error", [TooLarge("too large"), RaftregError("status 500")])
async def test_an_export_splits_a_list_that_fails(shell, client, monkeypatch, error):
    names = sorted([*keys(1300), "k", "k/", "k/0", "k/é", "/a", "a/../b", "z"])
    await fill(client, names)
    request, lists = Requester.request, []

    async def limited(self, method, path, **options):
        response = await request(self, method, path, **options)
        if "recurse" in options.get("params", ()):
            lists.append(path)
            if len(response.body) > 50_000:
                raise error
        return response

    monkeypatch.setattr(Requester, "request", limited)
    assert json.loads((await shell.run("kv", "export")).out) == rows(names)
    assert "/v1/kv/k/1" in lists


async def test_an_export_lacks_a_key_that_is_deleted_meanwhile(client, tmp_path, monkeypatch):
    await fill(client, keys(200))
    names = client.kv.keys

    async def deleting(prefix):
        found = await names(prefix)
        await client.kv.delete(found[-1])
        return found

    monkeypatch.setattr(client.kv, "keys", deleting)
    assert await bulk.export(client, "", tmp_path / "out") == 199


async def test_requests_of_an_import_a_deletion_and_its_undo(shell, client, sent):
    imported = await shell.run("kv", "import", stdin=json.dumps(rows(keys(896))))
    assert sent == {"PUT txn": 7, "GET history": 2}
    assert "To undo: " in imported.err
    sent.clear()
    deleted = await shell.run("kv", "delete", "--recurse", "k/")
    assert sent == {"GET kv": 1, "DELETE kv": 1, "GET history": 1}
    assert deleted.err.startswith("Deleted 896 keys")
    sent.clear()
    undone = await shell.run(*shlex.split(deleted.err.partition(": raftreg ")[2]))
    assert sent == {"GET history": 1, "PUT txn": 7}
    assert undone.out == "Restored 896 keys.\n"


async def test_a_server_that_takes_fewer_operations(shell, client, monkeypatch):
    """Consul takes 64, and 63 during a migration."""
    monkeypatch.setattr("raftreg.core.txn.OPERATIONS_MAX", 63)
    file = json.dumps(rows(keys(300)))
    await fill(client, keys(10))
    assert (await shell.row("kv", "import", "--dry-run", stdin=file))["unchanged"] == 10
    assert (await shell.run("kv", "import", stdin=file)).err.startswith("Keys: 290 created, 10 un")
    deleted = await shell.run("kv", "delete", "--recurse", "k/")
    await fill(client, keys(10))
    undone = await shell.row(*shlex.split(deleted.err.partition(": raftreg ")[2]))
    assert (undone["restored"], undone["unchanged"]) == (290, 10)
    assert await client.kv.keys("") == keys(300)


async def test_an_undo_reads_the_keys_if_the_server_does_not_tell_which_are_missing(
    shell, client, monkeypatch
):
    monkeypatch.setattr("raftreg.server.history.past_routes.is_local", lambda _: False)
    await fill(client, keys(3))
    deleted = await shell.run("kv", "delete", "--recurse", "k/")
    assert (await shell.row(*shlex.split(deleted.err.partition(": raftreg ")[2])))["restored"] == 3


async def test_after_an_error_the_batches_in_flight_end_and_no_other_begins():
    begun, ended = [], []

    async def write(batch):
        begun.append(batch[0])
        await asyncio.sleep(0)
        if not batch[0]:
            raise NoLeader
        await asyncio.sleep(0)
        ended.append(batch[0])

    with pytest.raises(NoLeader):
        await write_keys(range(10_000), write)
    assert (len(begun), ended) == (CONCURRENT, begun[1:])


async def test_the_last_key_is_written_last():
    """Also after batches that were slow, or too large."""
    written = []

    async def write(batch):
        for _ in range(1 if batch[0] else 100):
            await asyncio.sleep(0)
        if len(batch) > 50:
            raise TooLarge("too large")
        written.extend(batch)

    await write_keys(range(1000), write)
    assert (sorted(written), written[-1]) == (list(range(1000)), 999)
