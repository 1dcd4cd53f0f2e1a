"""Rules that would allow more than they name."""

import pytest

from raftreg.core.commands import ConfigSet
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.model import ConfigEntry
from raftreg_cli.migration.importing.objects import Kind, record_of
from tests.server.access_rig import MANAGEMENT, by, turn_on
from tests.server.config.test_intentions import PATH, allow, allowed

ALLOW = {"Action": "allow"}


def entry(**source):
    return {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "*", **source}]}


async def test_an_intention_for_another_namespace_lets_nobody_in(api):
    await allow(api, "*", "*", "deny")
    index = api.machine.state.index
    pair = {"SourceName": "*", "DestinationName": "db", **ALLOW}
    fields = "SourceNS", "SourcePartition", "SourcePeer", "DestinationNS", "DestinationPartition"
    some = {"Action": "deny", "HTTP": {"PathPrefix": "/a"}}
    for method, path, body in (
        *(("POST", PATH, {**pair, field: "ops"}) for field in fields),
        ("POST", PATH, {**pair, "JWT": {"Providers": [{"Name": "x"}]}}),
        ("POST", f"{PATH}?ns=ops", pair),
        ("PUT", f"{PATH}/exact?source=ops/*&destination=db", ALLOW),
        ("PUT", f"{PATH}/exact?source=*&destination=ops/default/db", ALLOW),
        ("PUT", "/v1/config", entry(**ALLOW, Namespace="ops")),
        ("PUT", "/v1/config", entry(**ALLOW, Partition="ops")),
        ("PUT", "/v1/config?partition=ops", entry(**ALLOW)),
        ("PUT", "/v1/config", entry(Permissions=[some], Namespace="ops")),
        ("PUT", "/v1/config", entry(Permissions=[{**ALLOW, "HTTP": {"Query": "a"}}])),
    ):
        assert (await api.ask(method, path, json=body))[0] == 400, (path, body)
    assert api.machine.state.index == index
    _, text, _ = await api.ask("PUT", "/v1/config", json=entry(**ALLOW, SamenessGroup="x"))
    assert "not supported" in text
    assert not await allowed(api, "web", "db")
    await api.json("POST", PATH, json={**pair, "SourceNS": "*", "DestinationNS": "default"})
    assert await allowed(api, "web", "db")


async def test_access_control_refuses_objects_of_other_namespaces(api):
    await turn_on(api)
    for path, body in (
        ("token", {"Namespace": "ops"}),
        ("token?ns=ops", {}),
        ("role", {"Name": "r", "Partition": "ops"}),
        ("policy", {"Name": "p", "Namespace": "ops"}),
    ):
        status, text, _ = await api.ask("PUT", f"/v1/acl/{path}", json=body, **by(MANAGEMENT))
        assert (status, "has no effect" in text) == (400, True), path
    await api.json("PUT", "/v1/acl/token", json={"Namespace": "default"}, **by(MANAGEMENT))


def test_the_import_refuses_such_an_intention():
    with pytest.raises(InvalidRequest, match="more than it names"):
        record_of(Kind.ENTRY, entry(**ALLOW, Namespace="ops"), State())


async def test_stored_rules_apply(api):
    body = {"Sources": entry(**ALLOW, Namespace="ops")["Sources"]}
    await allow(api, "*", "*", "deny")
    await api.server.write(
        ConfigSet(entry=ConfigEntry(kind="service-intentions", name="db", body=body))
    )
    assert await allowed(api, "web", "db")
