"""Checks that run programs: from files, and from the HTTP API."""

import json

import aiohttp
import pytest

from raftreg.model import Status
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running

SCRIPT = {"Name": "script", "Args": ["true"], "Interval": "1s"}
DOCKER = SCRIPT | {"DockerContainerID": "web"}
REQUESTS = [
    ("check", SCRIPT),
    ("check", DOCKER),
    ("service", {"Name": "web", "Check": SCRIPT}),
    ("service", {"Name": "web", "Checks": [DOCKER]}),
    ("service", {"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Check": SCRIPT}}}),
]


@pytest.mark.parametrize(
    ("setting", "status"), [("enable_local_script_checks", 400), ("enable_script_checks", 200)]
)
async def test_only_one_setting_lets_the_api_run_programs(tmp_path, eventually, setting, status):
    (tmp_path / "a.json").write_text(json.dumps({"check": SCRIPT | {"Name": "file"}}))
    async with (
        registry() as found,
        running(agent_of(found, config_dir=str(tmp_path), **{setting: True})) as app,
        aiohttp.ClientSession(f"http://{app.http_address}") as http,
    ):
        for kind, body in REQUESTS:
            assert (await http.put(f"/v1/agent/{kind}/register", json=body)).status == status
        catalog = found.machine.state.catalog
        await eventually(
            lambda: (row := catalog.check("n1", "file")) and row.status is Status.PASSING
        )


async def test_a_stored_script_that_may_no_longer_run_keeps_its_status(tmp_path, eventually):
    failing = {"CheckID": "db", "Args": ["sh", "-c", "echo down; exit 2"], "Interval": "1s"}
    async with registry() as found:
        catalog, given = found.machine.state.catalog, {"data_dir": str(tmp_path)}
        async with (
            running(agent_of(found, enable_script_checks=True, **given)) as app,
            aiohttp.ClientSession(f"http://{app.http_address}") as http,
        ):
            await http.put("/v1/agent/service/register", json={"Name": "db", "Check": failing})
            await eventually(lambda: (row := catalog.check("n1", "db")) and "down" in row.output)
        async with running(agent_of(found, enable_local_script_checks=True, **given)) as app:
            await eventually(lambda: catalog.check("n1", "db"))
            assert app.local.state.checks["db"].machine.status is Status.CRITICAL
            assert "db" not in app.local.host.scheduler._definitions
            assert "check_not_run" in [each.code for each in app.local.problems.all()]
