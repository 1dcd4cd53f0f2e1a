"""Settings follow their keys, and keep the last valid value through all faults."""

import asyncio
from dataclasses import dataclass, field
from typing import Annotated
from unittest.mock import AsyncMock

import msgspec
import pytest

from raftreg.client import RegistryClient, kv_op, settings, sync
from raftreg.errors import ConfigurationError, Forbidden, Unreachable
from raftreg.runtime.clock import SystemClock
from tests.client import rigs
from tests.server.access_rig import MANAGEMENT, put_policy, token, turn_on
from tests.server.conftest import running
from tests.support.waiting import eventually

READ = 'key_prefix "app/shop/" { policy = "read" }'


@dataclass(frozen=True)
class Shop:
    """Settings with a default for each field."""

    color: str = "red"
    limit: Annotated[int, msgspec.Meta(ge=0)] = 10
    is_open: bool = False
    tags: list[str] = field(default_factory=list)

    def __post_init__(self):
        assert self.limit != 13, "unlucky"


class Required(msgspec.Struct, rename="kebab"):
    """Settings without a default."""

    base_url: str


@pytest.fixture
async def api():
    async with running(SystemClock()) as found:
        yield found


@pytest.fixture
async def client(api):
    async with RegistryClient(api.url, token=MANAGEMENT) as found:
        await turn_on(api)
        yield found


@pytest.mark.parametrize("prefix", ["app/shop", "app/shop/"])
async def test_keys_are_converted_before_the_block_starts(client, prefix):
    values = {"color": "[1]", "limit": "20\n", "is_open": "true", "tags": '["a"]', "x": b"\xff"}
    for name, value in values.items():
        await client.kv.put(f"app/shop/{name}", value)
    async with client.settings(prefix, Shop) as live:
        assert live.value == Shop("[1]", 20, True, ["a"])
        await client.kv.delete_tree("app/shop/")
        await eventually(lambda: live.value == Shop())


async def test_the_read_before_the_block_is_followed_by_a_blocking_query(client):
    client.request = AsyncMock(side_effect=client.request)
    async with client.settings("app/shop/", Shop):
        await eventually(lambda: client.request.call_count > 1)
    assert "index" in client.request.call_args_list[1].kwargs["params"]


@pytest.mark.parametrize("bad", [b"many", b"-1", b"13", b"\xff"])
async def test_an_invalid_value_changes_no_field(client, caplog, bad):
    async with client.settings("app/shop/", Shop) as live:
        await client.txn.run(
            [kv_op("set", "app/shop/color", b"blue"), kv_op("set", "app/shop/limit", bad)]
        )
        await eventually(lambda: "invalid settings below 'app/shop/'" in caplog.text)
        assert live.value == Shop()
        with pytest.raises(ConfigurationError):
            await client.settings("app/shop/", Shop).__aenter__()
        await client.kv.put("app/shop/limit", "1")
        await eventually(lambda: live.value == Shop("blue", 1))
    assert caplog.text.count("keep their last values") == 1


async def test_a_field_without_a_default_needs_its_key(client):
    with pytest.raises(ConfigurationError, match="missing required field `base-url`"):
        await client.settings("app/shop/", Required).__aenter__()
    await client.kv.put("app/shop/base-url", "a")
    async with client.settings("app/shop/", Required) as live:
        assert live.value == Required("a")


@pytest.mark.parametrize("rules", ["", READ + 'key "app/shop/limit" { policy = "deny" }'])
async def test_missing_rights_never_give_defaults(api, client, caplog, rules):
    await client.kv.put("app/shop/limit", "1")
    async with (
        RegistryClient(api.url, token=await token(api, READ)) as reader,
        reader.settings("app/shop/", Shop) as live,
    ):
        await put_policy(api, rules)
        await client.kv.put("app/shop/limit", "2")
        await eventually(lambda: "Permission denied" in caplog.text)
        assert live.value.limit == 1
        for secret in (reader.present_token(), ""):
            async with RegistryClient(api.url, token=secret) as other:
                with pytest.raises(Forbidden):
                    await other.settings("app/shop/", Shop).__aenter__()
        await put_policy(api, READ)
        await eventually(lambda: live.value.limit == 2)


async def test_an_outage_is_logged_and_the_next_registry_counts(api, client, caplog, monkeypatch):
    monkeypatch.setattr(settings, "_WAIT_S", 0.1)
    await client.kv.put("app/shop/limit", "1")
    async with (
        RegistryClient(api.url, token=MANAGEMENT, timeout_s=1) as reader,
        reader.settings("app/shop/", Shop) as live,
        running(SystemClock()) as other,
    ):
        reader.use([rigs.NOBODY])
        await eventually(lambda: "keep their last values" in caplog.text)
        assert live.value.limit == 1
        await other.json("PUT", "/v1/kv/app/shop/limit", data="2")
        reader.use([other.url])
        await eventually(lambda: live.value.limit == 2)


async def test_no_block_starts_without_a_registry():
    async with RegistryClient(rigs.NOBODY, timeout_s=0.05) as client:
        with pytest.raises(Unreachable):
            await client.settings("app/shop/", Shop).__aenter__()


async def test_the_blocking_client_follows_and_keeps_the_error_of_the_block(api):
    def use():
        with sync.RegistryClient(api.url) as client, client.settings("app/shop/", Shop) as live:
            client.kv.put("app/shop/limit", "1")
            asyncio.run(eventually(lambda: live.value.limit == 1))
            raise KeyError

    with pytest.raises(KeyError):
        await asyncio.to_thread(use)
