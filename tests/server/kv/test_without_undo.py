"""A deletion reaches keys without an undo only if it names their prefix."""

import pytest

from raftreg.client import RegistryClient, kv_op
from raftreg.config.history import HistorySettings
from raftreg.errors import Conflict
from raftreg.runtime.clock import SystemClock
from tests.server.conftest import running

KEYS = ["app-dev/a", "app/a", "v2", "vault/core/keyring", "vault/sys/a"]


@pytest.fixture
async def client(request):
    history = HistorySettings(**getattr(request, "param", {}))
    async with running(SystemClock(), history=history) as api, RegistryClient(api.url) as found:
        await found.txn.run([kv_op("set", key, "1") for key in KEYS])
        yield found


@pytest.mark.parametrize("prefix", ["", "v", "vault"])
async def test_a_shorter_prefix_is_refused(client, prefix):
    with pytest.raises(Conflict, match='"vault/"'):
        await client.kv.delete_tree(prefix)
    outcome = await client.txn.run([kv_op("set", "new", "1"), kv_op("delete-tree", prefix)])
    assert [(at, '"vault/"' in text) for at, text in outcome.errors] == [(1, True)]
    assert await client.kv.keys() == KEYS


async def test_other_prefixes_are_as_in_consul(client):
    for prefix, count in (("app", 3), ("vault/sys", 2), ("vault/", 1), ("", 0)):
        await client.kv.delete_tree(prefix)
        assert len(await client.kv.keys()) == count


@pytest.mark.parametrize("client", [{"skip_values": ("app/", "app/a")}], indirect=True)
async def test_the_setting_names_the_prefixes(client):
    assert not (await client.txn.run([kv_op("delete-tree", "app")])).ok
    assert (await client.txn.run([kv_op("delete-tree", "v"), kv_op("delete-tree", "app/")])).ok
    assert await client.kv.keys() == ["app-dev/a"]
