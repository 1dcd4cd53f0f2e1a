"""What a caller without a token gets from a server and its agent."""

import re

from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from tests.server.access_rig import MANAGEMENT, by
from tests.server.process_rig import server_process
from tests.support.waiting import eventually

ENFORCE = AccessSettings(
    enabled=True, enforce=True, tokens=AclTokens(initial_management=MANAGEMENT)
)
WRITES = (
    ("kv/private-name", {"private-name": "private-name"}),
    ("catalog/register", {"Node": "private-name", "Address": "10.0.0.1"}),
    ("agent/service/register", {"Name": "private-name", "Check": {"TTL": "1h"}}),
    ("session/create", {"Name": "private-name", "Node": "private-name", "Checks": []}),
    ("event/fire/private-name", {}),
    ("config", {"Kind": "service-defaults", "Name": "private-name"}),
    ("connect/intentions/exact?source=private-name&destination=private-name", {"Action": "deny"}),
    ("acl/policy", {"Name": "private-name"}),
)


async def test_no_route_shows_or_changes_data_without_a_token(tmp_path):
    """Each route of the OpenAPI document is asked about the name that all objects have."""
    async with server_process(tmp_path, acl=ENFORCE) as (parts, http):
        state = parts.machine.state
        await eventually(lambda: state.acl.is_on and state.catalog.instances("consul"))
        for path, body in WRITES:
            async with http.put(f"/v1/{path}", json=body, **by(MANAGEMENT)) as response:
                assert response.status == 200, await response.text()
        async with http.get("/v1/connect/ca/roots") as response:  # the first call creates them
            assert "BEGIN CERTIFICATE" in await response.text()
        async with http.get("/v1/openapi.json") as response:
            paths = (await response.json())["paths"]
        accepted = set()
        for pattern, methods in paths.items():
            for method in methods:
                path = re.sub(r"\{\w+\}", "private-name", pattern)
                async with http.request(method, path, json={}) as response:
                    if response.ok:
                        assert "private-name" not in await response.text(), pattern
                        accepted.add((method, pattern))
        assert ("get", "/v1/catalog/nodes") in accepted
        changes = {pattern for method, pattern in accepted if method != "get"}
        # Of a session and a program that do not exist.
        assert changes <= {"/v1/session/destroy/{id}", "/v1/agent/check/hold/{id}"}
