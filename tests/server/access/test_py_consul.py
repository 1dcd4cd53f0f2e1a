"""The stock Python client of Consul manages access control."""

import asyncio
import json
from pathlib import Path

import consul
import pytest

from tests.server.access.test_routes import controlled
from tests.server.conftest import Running

RULES = {"key_prefix": {"a/": {"policy": "read"}}}


async def test_access_control(tmp_path: Path) -> None:
    """Its calls for tokens, policies, roles and templates do what they do with Consul."""
    async with controlled(tmp_path, enforce=True) as nobody:
        await asyncio.to_thread(_manage, nobody.api)


def _manage(api: Running) -> None:
    def connected(token: str | None = None) -> consul.Consul:
        return consul.Consul(host="127.0.0.1", port=api.server.port, token=token)

    first = connected().acl.bootstrap()
    with pytest.raises(consul.ACLPermissionDenied):
        connected().acl.token.list()
    acl = connected(first["SecretID"]).acl

    policy = acl.policy.create("keys", description="d", rules=RULES)
    assert json.loads(acl.policy.read(policy["ID"])["Rules"]) == RULES
    assert acl.policy.update(policy["ID"], "keys", rules=RULES)["Description"] == ""
    role = acl.role.create("ops", policies_name=["keys"])
    assert acl.role.read_by_name("ops")["ID"] == role["ID"]
    variables = {"Name": "api"}
    made = acl.token.create(
        roles_name=["ops"],
        node_identities=["n1:dc1"],
        service_identities=[{"ServiceName": "web"}],
        templated_policies=[{"builtin/service": variables}],
        expiration_ttl="1h",
    )
    assert acl.token.read(made["AccessorID"]) == made
    assert [row["AccessorID"] for row in acl.token.list(servicename="web")] == [made["AccessorID"]]
    assert (
        "api-sidecar-proxy" in acl.templated_policy.preview("builtin/service", variables)["Rules"]
    )
    assert "builtin/dns" in acl.templated_policy.list()

    user = connected(made["SecretID"])
    assert user.acl.token.read_self()["AccessorID"] == made["AccessorID"]
    assert user.kv.get("a/b")[1] is None
    with pytest.raises(consul.ACLPermissionDenied):
        user.kv.put("a/b", "1")

    copy = acl.token.clone(made["AccessorID"], description="copy")
    assert acl.token.update(made["AccessorID"], description="x", policies_name=["keys"])["Policies"]
    for accessor in (made["AccessorID"], copy["AccessorID"]):
        assert acl.token.delete(accessor) is True
    assert acl.role.delete(role["ID"]) is True
    assert acl.policy.delete(policy["ID"]) is True
    assert acl.auth_method.list() == acl.binding_rule.list() == []
