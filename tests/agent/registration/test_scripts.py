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
