"""The problem of a running template names its host, the program, and the change before it."""

import asyncio
from contextlib import AsyncExitStack

import aiohttp

from raftreg.config.acl import AccessSettings, AclTokens
from raftreg_cli.supervise import child
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.cli.conftest import command_line
from tests.server.access_rig import MANAGEMENT, by, token, turn_on
from tests.support.waiting import eventually

NAMES = ("denied", "lacking")


async def test_the_deletions_of_a_policy_and_of_a_key_are_named(tmp_path):
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(registry(history_dir=tmp_path / "history"))
        await turn_on(server)
        acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
        agent = await stack.enter_async_context(running(agent_of(server, acl=acl)))
        await eventually(agent.view.ready.is_set)

        async def ask(method, path, **options):
            url = f"http://{server.address}/v1/{path}"
            async with aiohttp.request(method, url, **by(MANAGEMENT), **options) as response:
                return await response.json()

        for name in NAMES:
            secret = await token(server, 'key_prefix "" { policy = "read" }', name)
            await ask("PUT", f"kv/app/{name}", data=b"text")
            source = tmp_path / f"{name}.j2"
            source.write_text(f'{{{{ kv("app/{name}") }}}}')
            command = command_line("template", f"--template={source}:{tmp_path / name}")
            variables = {"CONSUL_HTTP_ADDR": agent.http_address, "CONSUL_HTTP_TOKEN": secret}
            program = child.started(command, extra_env=variables, forwards=False)
            await stack.enter_async_context(program)
        await eventually(lambda: all((tmp_path / name).exists() for name in NAMES))

        await ask("DELETE", f"acl/policy/{(await ask('GET', 'acl/policy/name/denied'))['ID']}")
        await ask("DELETE", "kv/app/lacking")
        rows = []
        async with asyncio.timeout(120):
            while len(rows) < len(NAMES):
                await asyncio.sleep(0.5)
                found = (await ask("GET", "problems"))["Problems"]
                rows = [it for it in found if it["Code"] == "program_failing" and it["Changes"]]

    denied, lacking = rows = sorted(rows, key=lambda row: row["Fact"])
    for name, row in zip(NAMES, rows, strict=True):
        assert row["Host"] == "n1"
        assert row["Fact"].startswith(f"`raftreg template {tmp_path / name}.j2`")
    assert denied["Changes"][0]["Text"] == 'deleted policy "denied"'
    assert lacking["Changes"][0]["Text"] == "deleted key app/lacking"
