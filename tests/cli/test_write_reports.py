"""Writes of entries, instances and permissions name what they have replaced or removed."""

import asyncio
import json
from functools import partial
from uuid import UUID

import pytest

from raftreg.client import RegistryClient
from tests.cli.access.test_commands import shell as admin
from tests.cli.history.conftest import client, server, shell
from tests.cli.kv.test_reports import undo_of

__all__ = ["admin", "client", "server", "shell"]


@pytest.fixture(autouse=True)
def terminal(monkeypatch):
    monkeypatch.setattr("raftreg_cli.output.is_watched", lambda: True)


async def test_a_replaced_or_deleted_entry_is_restored(shell):
    async def write(protocol):
        entry = {"Kind": "service-defaults", "Name": "web", "Protocol": protocol}
        return await shell.run("config", "write", "-", stdin=json.dumps(entry))

    async def restores(ran):
        await shell.row(*undo_of(ran))
        return (await shell.row("config", "read", "service-defaults", "web"))["Protocol"]

    for _ in range(2):
        assert "undo" not in (await write("http")).err
    replaced = await write("tcp")
    assert "service-defaults web: changed Protocol." in replaced.err
    assert await restores(replaced) == "http"
    assert await restores(await shell.run("config", "delete", "service-defaults", "web")) == "http"


async def test_a_replaced_or_deleted_intention_is_restored(shell):
    await shell.row("intention", "create", "web", "db", "--deny")
    for line in ("create web db --replace", "delete web db"):
        await shell.row(*undo_of(await shell.run("intention", *line.split())))
        assert [row["Action"] for row in await shell.row("intention", "list")] == ["deny"]


async def test_an_instance_of_another_host_is_removed_there(raftreg_here, dev):
    async with RegistryClient([dev.http], token="") as own:
        for node, node_id in (("far", str(UUID(int=7))), ("bare", "")):
            service = {"Service": "far-api", "ID": "far-1"}
            body = {"Node": node, "ID": node_id, "Address": "127.0.0.1", "Service": service}
            lease = {"CheckID": "serfHealth", "Name": "lease", "Status": "passing"}
            await own.catalog.register(body | ({"Check": lease} if node_id else {}))
        run = partial(asyncio.to_thread, raftreg_here, "services", "deregister", "far-1")
        ran, there = await run(), "Run on far: raftreg services deregister far-1\n"
        assert (ran.code, there in ran.err, "far-1 --node bare\n" in ran.err) == (9, True, True)
        assert "Nothing to remove" in (await run("--yes")).out
        ran = await run("--node", "far")
        assert (ran.code, there in ran.err) == (9, True)
        assert len(await own.health.service("far-api")) == 2
        assert (await run("--node", "far", "--yes")).out == "Deregistered far-1.\n"
        assert "Nothing to remove" in (await run("--node", "far")).out
        assert (await run("--node", "bare")).err == ""
        for node in ("far", "bare"):
            await own.catalog.deregister(node)


def test_an_instance_that_takes_the_place_of_another_is_named(raftreg_here):
    register = partial(raftreg_here, "services", "register", "--name", "twice", "--port")
    said = ["twice was at :81." in register(port).err for port in ("81", "81", "82")]
    raftreg_here("services", "deregister", "twice")
    assert said == [False, False, True]


async def test_lost_permissions_are_named(admin):
    async def acl(line):
        return (await admin.run("acl", *line.split())).err

    for name in ("a", "b"):
        await acl(f'policy create {name} --rules acl="read"')
    await acl("role create ops --policy a")
    await acl("token create --role ops --policy b")
    assert 'acl="read"' in await acl('policy update a --rules acl="write"')
    assert await acl("role update ops --policy b") == "Removed: a. --add keeps the present ones.\n"
    assert await acl("policy delete b") == "Removed from 1 token and 1 role.\n"
    assert await acl("role delete ops") == "Removed from 1 token.\n"
