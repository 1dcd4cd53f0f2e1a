"""`/v1/status/ready` at servers and agents, and the health check of the image that uses it."""

import asyncio
import os
import signal
import sys
from pathlib import Path

import aiohttp
import pytest
from msgspec.structs import replace

from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg_cli.processes import server_process as process
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import MANAGEMENT, turn_on
from tests.server.process_rig import server_process
from tests.support.ports import free_port
from tests.support.waiting import eventually

DOCKER = Path(__file__).parents[2] / "deploy" / "docker"
ENFORCED = {"acl": AccessSettings(enabled=True, enforce=False), "lease_ttl_s": 60.0}


async def probe(address: str) -> tuple[int, str]:
    """Ask as a kubelet does, without a token."""
    url, headers = f"http://{address}/v1/status/ready", {"Host": "10.244.0.7:8500"}
    async with aiohttp.request("GET", url, headers=headers) as response:
        return response.status, await response.text()


async def unhealthy(command: str, address: str, **variables: str) -> str:
    """Run the health check of a container with this command."""
    lines = [b"sh\0", f"/sbin/docker-init -- raftreg {command} ".replace(" ", "\0").encode()]
    program = f"from healthcheck import why_unhealthy; print(why_unhealthy({lines}), end='')"
    check = await asyncio.create_subprocess_exec(
        *(sys.executable, "-S", "-B", "-c", program),
        cwd=DOCKER,
        env=os.environ | {"RAFTREG_HTTP_ADDR": address} | variables,
        stdout=asyncio.subprocess.PIPE,
    )
    output, _ = await check.communicate()
    assert check.returncode == 0
    return output.decode()


async def test_a_server_without_a_leader_is_healthy_but_not_ready(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with registry(**ENFORCED) as found:
        await turn_on(found)
        assert await probe(found.address) == (200, "ready")
        status = InMemoryReplica.status
        lost = {"leader_id": None, "why_no_leader": "missing: b, c"}
        monkeypatch.setattr(InMemoryReplica, "status", lambda own: replace(status(own), **lost))
        assert await probe(found.address) == (503, "This server hears no leader: missing: b, c.")
        assert await unhealthy("server", found.address) == ""
        lost["why_no_leader"] = "this server was removed from the cluster"
        assert "was removed" in await unhealthy("server", found.address)


async def test_a_server_is_not_ready_while_it_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer: asyncio.Future[tuple[int, str]] = asyncio.Future()

    async def end_host(*_: object) -> None:
        answer.set_result(await probe(parts.settings.local_http))

    monkeypatch.setattr(process, "_end_host", end_host)
    async with server_process(tmp_path) as (parts, _):
        signal.raise_signal(signal.SIGTERM)
        assert await answer == (503, "This process is stopping.")


async def test_an_agent_answers_for_itself_and_stays_ready_without_servers() -> None:
    async with registry(**ENFORCED) as found:
        await turn_on(found)
        async with running(agent_of(found)) as app:
            await eventually(lambda: app.view.refusal)
            status, text = await probe(app.http_address)
            assert (status, "has no token" in text) == (503, True)
            assert await unhealthy("agent", app.http_address) == text
        acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
        settings = agent_of(found, acl=acl)
        async with running(settings) as app:
            await eventually(lambda: "n1" in app.view.catalog.nodes and app.local.lease.held)
            assert await probe(app.http_address) == (200, "ready")
            async with running(settings) as namesake:
                await eventually(lambda: namesake.local.lease.claim.obstacle)
                await namesake.view.ready.wait()
                status, text = await probe(namesake.http_address)
                assert (status, "is not registered" in text) == (503, True)
            await found.server.stop()
            await eventually(lambda: not app.view.address)
            assert await probe(app.http_address) == (200, "ready")
            assert await unhealthy("agent", app.http_address) == ""


async def test_only_containers_that_should_have_an_api_are_unhealthy_without_it() -> None:
    nobody = f"127.0.0.1:{free_port()}"
    for command in ("proxy --service server", "envoy --service agent", "containers"):
        assert await unhealthy(command, nobody) == ""
    assert nobody in await unhealthy("--debug dev", nobody)


async def test_the_health_check_finds_the_api_as_the_client_does(tmp_path: Path) -> None:
    async with registry() as found:
        (tmp_path / "client.toml").write_text(f'http_addr = "{found.address}"')
        assert await unhealthy("agent", "", RAFTREG_DIR=str(tmp_path)) == ""
        assert await unhealthy("agent", "", CONSUL_HTTP_ADDR=f"http://{found.address}") == ""
        assert await unhealthy("agent", f"https://{found.address}") != ""
        assert await unhealthy("agent", found.address, RAFTREG_HTTP_SSL="true") != ""
