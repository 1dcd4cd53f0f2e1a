"""The name of a host means nothing in another datacenter."""

import pytest

from tests.server.access_rig import by
from tests.server.datacenters.conftest import ADMIN


@pytest.fixture
async def west(pair):
    await pair[1].admin("PUT", "/v1/datacenter/west", {"Policies": ["global-management"]})
    await pair[0].add("n1", "api")
    return pair[0]


def templated(name, **more):
    row = {"TemplateName": f"builtin/{name}", "TemplateVariables": {"Name": "n1"}, **more}
    return {"TemplatedPolicies": [row]}


@pytest.mark.parametrize(
    ("grants", "statuses"),
    [
        ({"NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}]}, [200, 403]),
        ({"NodeIdentities": [{"NodeName": "n1", "Datacenter": "east"}]}, [403, 200]),
        (templated("node"), [200, 403]),
        (templated("host"), [200, 403]),
        (templated("host-sessions"), [200, 403]),
        (templated("host-sessions", Datacenters=["east"]), [403, 200]),
    ],
)
async def test_the_token_of_a_host_has_no_right_on_a_namesake(west, grants, statuses):
    caller = by((await west.admin("PUT", "/v1/acl/token", grants))["SecretID"])
    path = "session/create" if "sessions" in str(grants) else "catalog/deregister"
    body = {"Node": "n1"} | ({"Checks": []} if path == "session/create" else {})
    found = [
        (await west.ask("PUT", f"/v1/{path}?dc={name}", json=body, **caller))[0]
        for name in ("west", "east")
    ]
    assert found == statuses


async def test_a_session_that_only_a_remote_server_would_end_is_refused(pair, west):
    await pair[1].add("s1", "consul")
    path = "/v1/session/create?dc=east"
    status, text, _ = await west.ask("PUT", path, json={"Checks": []}, **ADMIN)
    assert (status, "needs Node, a host of east, or a TTL" in text) == (400, True)
    await west.admin("PUT", path, {"Checks": [], "TTL": "1h"})
