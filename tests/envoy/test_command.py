"""`raftreg envoy`, as a process of its own."""

import asyncio
import json
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from click.testing import CliRunner
from structlog.testing import capture_logs

from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import Forbidden
from raftreg_cli.envoy import binary
from raftreg_cli.envoy.binary import find_envoy
from raftreg_cli.envoy.bootstrap import arguments
from raftreg_cli.envoy.sidecar import (
    EnvoySidecar,
    admin_address,
    bootstrap_of,
    target_of,
    written,
)
from raftreg_cli.main import cli
from tests.envoy.environment import Environment, Sidecar, connected, environment
from tests.server.access_rig import turn_on
from tests.support.ports import free_port
from tests.support.waiting import eventually, until

in_session = pytest.mark.asyncio(loop_scope="session")


@asynccontextmanager
async def running(env: Environment, *flags: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run the command beside a service. Files that it leaves when it is killed are deleted."""
    with TemporaryDirectory() as folder:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "raftreg_cli.main", "envoy"),
            *("--http-addr", env.agent.http_address, *flags, "--", "--concurrency", "1"),
            env={**os.environ, "TMPDIR": folder},
        )
        try:
            yield process
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()


async def passing(env: Environment, service: str) -> bool:
    """Return whether the sidecar of a service is passing."""
    found = await env.ask("GET", f"/v1/health/connect/{service}?passing")
    return bool(found)


@in_session
async def test_from_registration_to_drained_end(shared: dict[str, Sidecar]) -> None:
    """It registers itself, calls out, is called, and ends after its last answer."""
    caller = shared["own"]
    env = caller.environment
    behind = await env.instance("shop")
    api = await env.instance("shop-api")
    await env.configure("service-defaults", "shop", Protocol="http")
    await env.configure("service-defaults", "shop-api", Protocol="http")
    port = free_port()
    flags = ("--service", "shop", "--upstream", f"shop-api:{port}", "--drain-s", "10")
    async with running(env, *flags) as process, asyncio.TaskGroup() as tasks:
        async with caller.calling("shop") as statuses:
            await connected(port)
            async with env.http.get(f"http://127.0.0.1:{port}/") as answer:
                assert answer.headers["x-by"] == api.name
            await eventually(lambda: passing(env, "shop"))
            await eventually(lambda: _answers(caller))
        assert set(statuses) == {200}  # whether there was a sidecar yet or not
        behind.open.clear()
        last = tasks.create_task(caller.call("shop", "/last"))
        await eventually(lambda: _busy(behind))
        process.send_signal(signal.SIGTERM)
        await eventually(lambda: _left(env))
        behind.open.set()
        assert (await last).status == 200
        assert await process.wait() == 0
    assert not await passing(env, "shop")
    await eventually(lambda: _told(env, "shop", "shop-api"))
    async with running(env, *flags):  # again, while its env is kept
        await eventually(lambda: passing(env, "shop"))


async def _told(env: Environment, source: str, destination: str) -> bool:
    """Return whether the registry has statistics of calls."""
    found = await env.ask("GET", "/v1/mesh/traffic")
    return (source, destination) in {(row["Source"], row["Destination"]) for row in found["Rows"]}


@in_session
async def test_what_envoy_refuses_is_shown(shared: dict[str, Sidecar]) -> None:
    """A port that somebody else has: the agent's list of proxies tells which, until it is free."""
    envoy = shared["envoy"]
    await envoy.environment.instance("refused-api")

    async def error() -> str:
        found = await envoy.environment.ask("GET", "/v1/agent/mesh/proxies")
        return "".join(each["Error"] for each in found if each["Service"] == envoy.service)

    async def told() -> bool:
        return "outbound/refused-api: cannot bind" in await error()

    async def untold() -> bool:
        return not await error()

    with socket.create_server(("127.0.0.1", 0)) as taken:
        envoy.ports["refused-api"] = taken.getsockname()[1]
        await envoy.register()
        await eventually(told)
    await envoy.reach("another-api")  # the next change
    assert (await envoy.call("refused-api")).by == "refused-api"
    await eventually(untold)


async def _answers(caller: Sidecar) -> bool:
    return "x-envoy-upstream-service-time" in (await caller.call("shop")).headers


async def _busy(instance: object) -> bool:
    return bool(getattr(instance, "busy", 0))


async def _left(env: Environment) -> bool:
    return not await passing(env, "shop")


def test_without_envoy_it_says_how_to_get_one(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Neither on the PATH nor as a package: the error names both ways."""
    assert Path(find_envoy()).name == "envoy"
    monkeypatch.setenv("PATH", str(tmp_path))
    assert Path(find_envoy()).parent.name == "_bin"
    monkeypatch.setattr(binary, "_packaged", lambda: None)
    ran = CliRunner().invoke(cli, ["envoy", "--service", "web"])
    assert ran.exit_code != 0
    assert "pip install 'raftreg[envoy]'" in ran.output


async def test_two_that_start_at_once_share_no_port() -> None:
    """Envoy opens its ports a moment later: until then they are kept for it."""
    settings = SidecarSettings(service="web")
    async with AsyncExitStack() as first, AsyncExitStack() as second:
        assert admin_address(settings, first) != admin_address(settings, second)


@pytest.mark.parametrize(
    ("client", "found"), [("0.0.0.0", "127.0.0.1"), ("10.0.0.5", "127.0.0.1"), ("127.0.0.2",) * 2]
)
def test_the_admin_port_is_on_a_loopback_address(client: str, found: str) -> None:
    """Also if other containers use the sidecar: it shows the token, and can stop Envoy."""
    settings = SidecarSettings(service="web", client=client, admin_port=19_000)
    assert admin_address(settings) == (found, 19_000)


def test_the_token_is_in_a_file_of_its_user_alone(tmp_path: Path) -> None:
    """Every user can read the command line of a process."""
    file = tmp_path / "token"
    file.write_text("secret\n")
    settings = SidecarSettings(service="web", http_token_file=str(file))
    body = bootstrap_of(
        settings, "web-sidecar-proxy", ("127.0.0.1", 1), target_of(settings).token()
    )
    with written(body) as name:
        written_file = Path(name)
        assert written_file.stat().st_mode & 0o777 == 0o600
        assert json.loads(written_file.read_text())["node"]["metadata"]["token"] == "secret"
        assert "secret" not in " ".join(arguments(name, (), drain_s=1.0))
    assert not written_file.exists()


async def test_the_owner_of_the_host_s_token_is_told_how_to_give_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The usual advice, a grant, is refused for that user."""
    file = tmp_path / "host-token"
    file.write_text("secret\n")
    monkeypatch.setenv("RAFTREG_DIR", str(tmp_path))
    async with environment() as env:
        await turn_on(env.registry)
        client = f"http_addr = '{env.agent.http_address}'\ntoken_file = '{file}'\n"
        (tmp_path / "client.toml").write_text(client)

        async def notes() -> list[str]:
            stop = asyncio.Event()
            stop.set()
            found = []
            try:
                await EnvoySidecar(SidecarSettings(service="web"), "envoy", ()).run(stop, stop.set)
            except* Forbidden as errors:
                found = errors.exceptions[0].__notes__
            return found

        (note,) = await until("the refusal", notes)
    assert f"--token-file {file}" in note
    assert "raftreg grant web --user USER" in note
    ran = CliRunner().invoke(cli, ["envoy", "--service", "web", "--bootstrap"])
    assert (note in ran.stderr, "secret" in ran.output) == (True, False)


async def test_a_missing_agent_is_told() -> None:
    """It is waited for, and not in silence."""
    settings = SidecarSettings(service="web", http_addr=f"127.0.0.1:{free_port()}")
    stop = asyncio.Event()

    async def heard() -> bool:
        return bool(told)

    with capture_logs() as told:
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(EnvoySidecar(settings, "envoy", ()).run(stop, stop.set))
            await eventually(heard)
            stop.set()
    assert running.result() == 0
    assert (told[0]["event"], "--http-addr" in told[0]["remedy"]) == ("agent_missed", True)


def test_the_bootstrap_can_be_had_alone() -> None:
    """For those who run Envoy themselves; no agent is asked."""
    ran = CliRunner().invoke(cli, ["envoy", "--service", "web", "--bootstrap"])
    assert ran.exit_code == 0
    assert '"id": "web-sidecar-proxy"' in ran.output


@pytest.mark.parametrize(("encoding", "name"), [("utf-16", "sds.json"), ("utf-8", "token.json")])
def test_a_file_that_envoy_can_t_follow_is_refused(
    tmp_path: Path, encoding: str, name: str
) -> None:
    """Envoy sends the bytes of the token file, which must not be overwritten either."""
    (tmp_path / "token.json").write_text("secret\n", encoding)
    flags = f"--token-file={tmp_path}/token.json", f"--sds-file={tmp_path}/{name}"
    ran = CliRunner().invoke(cli, ["envoy", "--service=web", "--bootstrap", *flags])
    assert (ran.exit_code, ran.stdout, "--sds-file" in ran.stderr) == (2, "", True)


@in_session
async def test_its_figures_are_on_the_agent_s_page(shared: dict[str, Sidecar]) -> None:
    """Prometheus needs one address for sidecars of all kinds."""
    envoy = shared["envoy"]
    url = f"http://{envoy.environment.agent.http_address}/v1/agent/mesh/metrics"

    async def there() -> bool:
        async with envoy.environment.http.get(url) as answer:
            page = await answer.text()
        name = f'proxy="{envoy.service}-sidecar-proxy"'
        return f"raftreg_mesh_proxy_up{{{name}}} 1" in page and "envoy_server_live{" in page

    await eventually(there)
