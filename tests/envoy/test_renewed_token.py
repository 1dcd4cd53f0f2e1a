"""Envoy follows its token file."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from raftreg.core.access.records import Mode
from raftreg.core.commands import AclTokenDelete
from raftreg_cli.envoy.bootstrap import arguments
from raftreg_cli.envoy.sidecar import written
from raftreg_cli.main import cli
from tests.envoy.environment import ENVOY, Environment, Sidecar, environment
from tests.envoy.test_command import running
from tests.server.access_rig import MANAGEMENT, let_anonymous, put_policy, put_token, turn_on
from tests.support.ports import free_port
from tests.support.waiting import eventually

OF_AGENT = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "write" }'
RULES = 'service_prefix "" { policy = "write" } node_prefix "" { policy = "read" }'


@asynccontextmanager
async def by_command(env: Environment, flags: list[str], _: Path) -> AsyncIterator[None]:
    """Run `raftreg envoy`."""
    async with running(env, *flags) as process:
        yield
        process.terminate()
        assert await process.wait() == 0


@asynccontextmanager
async def by_bootstrap(env: Environment, flags: list[str], folder: Path) -> AsyncIterator[None]:
    """Run Envoy with a printed bootstrap."""
    flags += [
        "--bootstrap",
        f"--sds-file={folder}/sds.json",
        f"--http-addr={env.agent.http_address}",
    ]
    with written(json.loads(CliRunner().invoke(cli, ["envoy", *flags]).stdout)) as file:
        given = arguments(file, ("--concurrency", "1"), drain_s=1)
        process = await asyncio.create_subprocess_exec(ENVOY, *given)
        try:
            yield
        finally:
            process.terminate()
            code = await process.wait()
    assert code == 0


@pytest.mark.parametrize("start", [by_command, by_bootstrap])
async def test_changes_arrive_while_the_file_has_a_valid_token(tmp_path: Path, start: Any) -> None:
    """No call fails meanwhile, and Envoy ends without a crash."""
    file, admin = tmp_path / "token", free_port()
    async with environment() as env:
        await turn_on(env.registry, Mode.AUDIT)
        await let_anonymous(env.registry, OF_AGENT)
        await turn_on(env.registry)
        env.http.headers["X-Consul-Token"] = MANAGEMENT
        policy = await put_policy(env.registry, RULES)

        async def renew(secret: str) -> str:
            accessor = await put_token(env.registry, secret, [policy])
            (tmp_path / "new").write_text(f"{secret}\n")
            (tmp_path / "new").replace(file)
            return accessor

        async def delete(accessor: str) -> None:
            await env.registry.server.write(AclTokenDelete(accessors=(accessor,)))

        async def reaches(name: str) -> bool:
            return (await web.call("api")).by == name

        async def redirect(name: str) -> None:
            await env.configure("service-resolver", "api", Redirect={"Service": name})

        async def refusals() -> int:
            url = f"http://127.0.0.1:{admin}/stats?filter=cds.update_failure"
            async with env.http.get(url) as answer:
                return int((await answer.text()).split()[-1])

        await env.configure("proxy-defaults", "global", Config={"protocol": "http"})
        for name in ("api", "v2", "v3", "v4"):
            await env.instance(name)
        web = Sidecar(env, "web")
        await env.serving(web.behind)
        await web.register()
        first = await renew("first")
        flags = [f"--token-file={file}", "--service=web", f"--admin-port={admin}", "--drain-s=0.1"]
        await env.parts.enter_async_context(start(env, flags, tmp_path))
        await eventually(partial(reaches, "api"))

        async with web.calling("api") as statuses:
            second = await renew("second")
            await redirect("v2")  # the token changes between the steps of this update
            await eventually(partial(reaches, "v2"))
            third = await renew("third")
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
