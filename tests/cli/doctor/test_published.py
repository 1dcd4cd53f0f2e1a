"""`raftreg doctor` finds instances that don't listen at their published address."""

import socket

from raftreg.client import RegistryClient
from raftreg_cli.doctor.published import misplaced
from tests.agent.registry import registry
from tests.support.ports import free_port


async def test_only_a_running_instance_without_a_sidecar_is_reported():
    async with registry() as found, RegistryClient(found.address) as client:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
            for name, fields in {
                "wrong": {},
                "right": {"Address": ""},
                "stopped": {"Port": free_port()},
                "meshed": {"Connect": {"SidecarService": {"Port": free_port()}}},
            }.items():
                body = {"Name": name, "Address": "127.0.0.2", "Port": port, **fields}
                await client.request("PUT", "/v1/agent/service/register", json=body)
            assert await misplaced(client) == (
                f"wrong is published at 127.0.0.2:{port}, but listens on 127.0.0.1.",
            )
