"""`EnableTagOverride`: tags that others write to the catalog stay."""

from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import pytest

from raftreg.core.commands import NodeSync
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import Server, running, servers, settings_for
from tests.agent.test_agent import Http

DB = {"Name": "db", "Port": 5432, "Tags": ["replica"], "EnableTagOverride": True}


def tags(server: Server) -> tuple[str, ...]:
    """Return the tags of the service in the catalog."""
    row = server.history.catalog.service("n1", "db")
    assert row is not None
    return row.tags


def override(server: Server, *new: str) -> None:
    """Write tags by a catalog registration, whose body usually lacks the flag."""
    row = server.history.catalog.service("n1", "db")
    assert row is not None
    other = msgspec.structs.replace(row, tags=new, enable_tag_override=False)
    server.history.apply(NodeSync(node=server.history.catalog.nodes["n1"], services=(other,)))


async def test_the_catalogs_tags_win(tmp_path: Path, eventually: Any) -> None:
    """Over the agent's syncs, over the same registration again, and over a restart."""
    async with servers() as (server,), aiohttp.ClientSession() as session:
        settings = settings_for(server, data_dir=str(tmp_path))
        async with running(settings) as app:
            http = Http(app.http_address, session)
            await http("PUT", "/v1/agent/service/register", DB)
            override(server, "primary")
            # The agent hears of it, and puts back the flag, which is its own.
            await eventually(lambda: server.history.catalog.service("n1", "db").enable_tag_override)
            assert tags(server) == ("primary",)
            _, shown, _ = await http("GET", "/v1/agent/services")
            assert shown["db"]["Tags"] == ["primary"]
            await http("PUT", "/v1/agent/service/register", {**DB, "Port": 5433})
            assert tags(server) == ("primary",)
        async with running(settings) as app:
            await app.local.registrar.synced(app.local.ledger.revision, 10.0)
            assert tags(server) == ("primary",)
            # The registration itself changes: its new tags count.
            http = Http(app.http_address, session)
            await http("PUT", "/v1/agent/service/register", {**DB, "Tags": ["spare"]})
            assert tags(server) == ("spare",)


@pytest.mark.parametrize("by_transaction", [False, True])
async def test_tags_are_written_through_the_api(eventually: Any, by_transaction: bool) -> None:
    """A catalog registration or a transaction at a real server sets them."""
    service = {"ID": "db", "Service": "db", "Port": 5432, "Tags": ["primary"]}
    async with (
        registry() as found,
        running(agent_of(found)) as app,
        aiohttp.ClientSession() as session,
    ):
        http, catalog = Http(app.http_address, session), found.machine.state.catalog
        await http("PUT", "/v1/agent/service/register", DB)
        await eventually(lambda: catalog.service("n1", "db"))
        if by_transaction:
            operation = {"Verb": "set", "Node": "n1", "Service": service}
            status, *_ = await http("PUT", "/v1/txn", [{"Service": operation}])
        else:
            body = {"Node": "n1", "SkipNodeUpdate": True, "Service": service}
            status, *_ = await http("PUT", "/v1/catalog/register", body)
        assert status == 200
        await eventually(lambda: catalog.service("n1", "db").enable_tag_override)
        assert catalog.service("n1", "db").tags == ("primary",)


async def test_without_the_flag_the_agents_tags_win(eventually: Any) -> None:
    """Then the agent is the source of all that is registered on its host."""
    async with (
        servers() as (server,),
        running(settings_for(server)) as app,
        aiohttp.ClientSession() as session,
    ):
        http = Http(app.http_address, session)
        await http("PUT", "/v1/agent/service/register", {**DB, "EnableTagOverride": False})
        override(server, "primary")
        await eventually(lambda: tags(server) == ("replica",))
