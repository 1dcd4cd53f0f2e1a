"""Envoy follows its token file."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

from raftreg.core.access.records import Mode
from raftreg.core.commands import AclTokenDelete
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg_cli.envoy.bootstrap import arguments
from raftreg_cli.envoy.sidecar import bootstrap_of, target_of, written
from tests.envoy.environment import ENVOY, Sidecar, environment
from tests.server.access_rig import MANAGEMENT, let_anonymous, put_policy, put_token, turn_on
from tests.support.ports import free_port
from tests.support.waiting import eventually

OF_AGENT = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "write" }'
RULES = 'service_prefix "" { policy = "write" } node_prefix "" { policy = "read" }'


async def test_changes_arrive_while_the_file_has_a_valid_token(tmp_path: Path) -> None:
    """No call fails meanwhile."""
    file, admin = tmp_path / 'tökén ]] "', ("127.0.0.1", free_port())
    async with environment() as env:
        await turn_on(env.registry, Mode.AUDIT)
        await let_anonymous(env.registry, OF_AGENT)
        await turn_on(env.registry)
        env.http.headers["X-Consul-Token"] = MANAGEMENT
        policy = await put_policy(env.registry, RULES)

        async def renew(secret: str, text: str = "{}", encoding: str = "utf-8") -> str:
            accessor = await put_token(env.registry, secret, [policy])
            file.write_text(text.format(secret), encoding)
            return accessor

        async def delete(accessor: str) -> None:
            await env.registry.server.write(AclTokenDelete(accessors=(accessor,)))

        async def reaches(name: str) -> bool:
            return (await web.call("api")).by == name

        async def redirect(name: str) -> None:
            await env.configure("service-resolver", "api", Redirect={"Service": name})

        async def refusals() -> int:
            url = f"http://127.0.0.1:{admin[1]}/stats?filter=cds.update_failure"
            async with env.http.get(url) as answer:
                return int((await answer.text()).split()[-1])

        await env.configure("proxy-defaults", "global", Config={"protocol": "http"})
        for name in ("api", "v2", "v3", "v4"):
            await env.instance(name)
        web = Sidecar(env, "web")
        await env.serving(web.behind)
        await web.register()
        first = await renew("first")
        settings = SidecarSettings(
            service="web", http_addr=env.agent.http_address, http_token_file=str(file)
        )
        body = bootstrap_of(settings, "web-sidecar-proxy", admin, target_of(settings).token())
        given = arguments(env.parts.enter_context(written(body)), ("--concurrency", "1"), drain_s=1)
        process = await asyncio.create_subprocess_exec(ENVOY, *given)
        env.parts.push_async_callback(process.wait)
        env.parts.callback(process.terminate)
        await eventually(partial(reaches, "api"))

        async with web.calling("api") as statuses:
            second = await renew("second", " {}\r\n", "utf-16")
            await redirect("v2")  # the token changes between the steps of this update
            await eventually(partial(reaches, "v2"))
            third = await renew("0" * 36, "AccessorID:  a\nSecretID:    {}\nDescription: b\n")
            await delete(first)
            await delete(second)
            await redirect("v3")
            await eventually(partial(reaches, "v3"))

            await delete(third)
            await redirect("v4")
            before = await refusals()

            async def is_refused() -> bool:
                return await refusals() > before + 3

            await eventually(is_refused)
            assert await reaches("v3")
            await renew("fourth")
            await eventually(partial(reaches, "v4"))
        assert set(statuses) == {200}
