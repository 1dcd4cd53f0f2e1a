"""A reload applies changed settings, and names those that need a restart."""

import json
from contextlib import asynccontextmanager
from functools import partial

import dns.asyncquery
import dns.message
import msgspec
import pytest
from structlog.testing import capture_logs

from raftreg import config
from raftreg.config import AccessSettings, AgentSettings
from raftreg.errors import ConfigurationError
from raftreg.model import Status
from raftreg_agent.process.reloading import SettingsReloader
from tests.agent.registry import registry
from tests.agent.servers_rig import running
from tests.server.access_rig import token, turn_on
from tests.support.waiting import eventually

NODE_N1 = 'node "n1" { policy = "write" } service_prefix "" { policy = "read" }'


@asynccontextmanager
async def agent(found, directory, **first):
    """Run an agent with a file of Consul's form; give it and a function that reloads other text."""
    (directory / "conf").mkdir()
    file = directory / "conf" / "agent.json"

    def write(**fields):
        file.write_text(json.dumps({"node_name": "n1", "join": [found.address], **fields}))

    def read():
        flags = {"config_dir": str(file.parent), "data_dir": str(directory / "data")}
        settings = config.load(AgentSettings, flags=flags, env={})
        return msgspec.structs.replace(settings, http_port=0, dns_port=0, renew_s=0.2)

    async def reload(app, **fields):
        write(**fields)
        await app.local.reload()

    write(**first)
    async with running(read()) as app:
        app.follow(SettingsReloader(app.settings, read))
        await app.dns.ready.wait()
        yield app, partial(reload, app)


def problems(app):
    return {each.code: each.fact for each in app.local.problems.all()}


async def test_new_tokens_are_used_and_not_logged(tmp_path):
    async with registry(acl=AccessSettings(enabled=True, enforce=False)) as found:
        await turn_on(found)
        async with agent(found, tmp_path) as (app, reload):
            await eventually(lambda: app.local.lease.failing)
            secret = await token(found, NODE_N1)
            with capture_logs() as logs:
                await reload(acl={"tokens": {"agent": secret, "default": secret}})
            await eventually(lambda: found.status("n1") is Status.PASSING)
            assert app.local.tokens.default == secret
    (told,) = [row for row in logs if row["event"] == "settings_reloaded"]
    assert told["settings"] == ["acl.tokens.agent", "acl.tokens.default"]
    assert secret not in str(logs)


async def test_metadata_and_ttls_of_dns_are_applied(tmp_path):
    async with registry() as found, agent(found, tmp_path) as (app, reload):

        async def ttl():
            query = dns.message.make_query("consul.service.consul", "A")
            reply = await dns.asyncquery.udp(query, "127.0.0.1", port=app.dns_port, timeout=20)
            return reply.answer[0].ttl

        await eventually(lambda: app.view.catalog.instances("consul") and found.status("n1"))
        assert [await ttl() for _ in range(3)] == [0] * 3  # the fast path has the answer now
        await reload(node_meta={"rack": "r7"}, dns_config={"service_ttl": {"*": "30s"}})
        assert await ttl() == 30
        nodes = found.machine.state.catalog.nodes
        await eventually(lambda: nodes["n1"].meta.get("rack") == "r7")
        assert "restart_needed" not in problems(app)


async def test_other_settings_are_named_until_they_are_as_at_the_start(tmp_path):
    async with registry() as found, agent(found, tmp_path) as (app, reload):
        for _ in range(2):
            with capture_logs() as logs:
                await reload(domain="other", enable_script_checks=True)
            (told,) = [row for row in logs if row["event"] == "restart_needed"]
            assert told["settings"] == ["enable_script_checks", "dns.domain"]
            assert "enable_script_checks, dns.domain" in problems(app)["restart_needed"]
        await reload()
        assert "restart_needed" not in problems(app)


async def test_a_refused_reload_is_a_problem_until_one_succeeds(tmp_path):
    async with registry() as found, agent(found, tmp_path) as (app, reload):
        with pytest.raises(ConfigurationError, match="recursor"):
            await reload(recursors=[f"127.0.0.1:{app.dns_port}"])
        assert "reload_refused" in problems(app)
        await reload()
        assert "reload_refused" not in problems(app)


async def test_a_new_join_moves_the_agent(tmp_path):
    async with registry() as found, registry() as other, agent(found, tmp_path) as (app, reload):
        await eventually(lambda: found.status("n1") is Status.PASSING)
        await reload(join=[other.address])
        await eventually(lambda: other.status("n1") is Status.PASSING)
        assert app.servers.urls == [f"http://{other.address}"]
