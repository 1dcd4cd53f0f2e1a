"""Hosts over the years: agents that return, and servers that are replaced."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from raftreg.client.api import RegistryClient
from raftreg.config.tls import TlsSettings
from raftreg.core.access.host_tokens import accessors_of
from raftreg.model import SERF_HEALTH
from raftreg.raft.api import Role
from raftreg.server.access import problems
from raftreg_cli.setup import leave
from tests.ageing.changing_site import changing_site
from tests.ageing.deadlines import vanish
from tests.ageing.site import DAY_S
from tests.agent.servers_rig import running
from tests.support.ports import free_port
from tests.support.waiting import eventually

LEAF = "GET agent/connect/ca/leaf/web"


@pytest.fixture
def new_site(tmp_path, virtual_time, monkeypatch):
    return partial(changing_site, tmp_path, virtual_time, monkeypatch)


@pytest.mark.system
async def test_hosts_return_after_an_outage_and_after_a_year(new_site):
    async with new_site() as site:
        token, own = await site.join("off"), accessors_of("off")[0]
        await vanish(site, "cut-off", forget_after_s=600)
        await eventually(lambda: site.state.critical_since)
        await site.restart(*site.servers[1:], down_s=365 * DAY_S)
        await asyncio.sleep(5)
        assert {"a1", "cut-off"} <= site.state.catalog.nodes.keys()

        await site.wait_days(365)
        await eventually(lambda: own not in site.agent.view.acl.tokens)
        status, text = await site.ask(LEAF, token=token)
        assert (status, b"long been absent" in text) == (403, True)
        assert "off has been absent" in await site.command("forget --absent-for 30d --dry-run")
        async with site.running_agent("off", token) as agent:
            assert await site(LEAF, at=agent.http_address, token=token)
            late = {"Nodes": ["off"], "AbsentSeconds": 60}
            assert await site("PUT acl/absent-hosts/forget", late) == ["off"]
        assert await site.problems("tokens_limit") == []
        _, metrics = await site.ask(
            "GET agent/metrics?format=prometheus", at=(await site.leader()).settings.local_http
        )
        assert b'raftreg_table_used_ratio{table="tokens"} ' in metrics


@pytest.mark.system
async def test_a_script_forgets_only_hosts_that_have_long_been_absent(new_site):
    async with new_site() as site:
        await site.join("off")
        await site.wait_days(1)
        assert "less than a week ago" in await site.command("forget --absent-for 30m", 9)
        assert accessors_of("off")[0] in site.state.acl.tokens
        await site.wait_days(30)
        assert "Removed 1 host" in await site.command("forget --absent-for 30d")


@pytest.mark.system
async def test_the_token_of_a_former_server_is_named(new_site, monkeypatch):
    monkeypatch.setattr(problems, "START_S", 0)
    async with new_site() as site:
        member = site.with_role(Role.FOLLOWER)
        await site.stop(member)
        name = member.settings.node
        await eventually(lambda: (name, SERF_HEALTH) in site.state.critical_since)
        for node in (name, "former"):
            await site.join(node, Server=True, MayReplace=True)
        await site.join(None, User="ops")
        (problem,) = await site.problems("server_token_left")
        await site.follow_remedy(problem)
        assert accessors_of("former")[0] not in site.state.acl.tokens
        assert await site.problems("server_token_left") == []
        assert f"operator raft remove {name}" in await site.command(f"forget {name}", 9)
        await site.command(f"forget {name} --yes")


async def replace_server(site, old):
    node = f"new-{old.settings.node}"
    ports = {"raft_port": free_port(), "https_port": free_port()}
    join = tuple(f"127.0.0.1:{it.settings.raft_port}" for it in site.servers)
    own = {"tls": TlsSettings(), "cert_file": "", "key_file": "", "ca_file": ""}
    new = replace(
        old.settings, **site._host(node), **ports, **own, join=join, bootstrap_expect=None
    )
    new.__post_init__()
    await site.start(new)
    await eventually(lambda: sum(it.voter for it in old.replica.status().servers) == 4)
    await site.stop(old)
    await site.leader()
    await site(f"DELETE operator/raft/peer?address=127.0.0.1:{old.settings.raft_port}")
    await asyncio.sleep(2)


@pytest.mark.system
async def test_stored_addresses_follow_the_servers_or_are_named(new_site, monkeypatch):
    monkeypatch.setattr(problems, "SETTLE_S", 0)
    async with new_site() as site:
        async with site.running_agent("a2") as agent:
            await eventually(lambda: len(site.state.catalog.nodes) == 5)
            await site("PUT acl/invitations", {"TTLSeconds": 0})
            await site.join(None, User="ops")
            for number, old in enumerate(list(site.servers)):
                for code in ("invitation_stale", "person_addresses_stale"):
                    assert len(await site.problems(code)) == (number == 2)
                await replace_server(site, old)
        for code in ("invitation_stale", "person_addresses_stale"):
            await site.follow_remedy(*await site.problems(code))
            assert await site.problems(code) == []

        host = SimpleNamespace(client=RegistryClient, is_server=False)
        urls = {f"https://127.0.0.1:{it.settings.https_port}" for it in site.servers}
        assert urls <= set(await leave._other_servers(host, agent.settings))
        await site.restart(*site.servers)
        async with running(agent.settings) as again:
            await eventually(lambda: again.local.lease.held)
        assert await site.client.kv.put("key", "value")
