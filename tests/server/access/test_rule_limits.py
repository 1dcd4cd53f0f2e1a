"""The rules of a token can't grow beyond their limit, whichever row is written."""

from raftreg.core.access import rule_limits
from tests.server.access_rig import MANAGEMENT, by, turn_on


async def test_tokens_roles_and_policies_keep_the_limit(api, monkeypatch):
    await turn_on(api)

    async def put(path, **body):
        status, found, _ = await api.ask("PUT", f"/v1/acl/{path}", json=body, **by(MANAGEMENT))
        return found if status == 200 else status

    def links(*names):
        return [{"Name": name} for name in names]

    a, *_ = [await put("policy", Name=name, Rules="#" * 400) for name in "abc"]
    role = await put("role", Name="r", Policies=links("a"))
    monkeypatch.setattr(rule_limits, "TOKEN_RULES_CHARS_MAX", 1_000)
    assert await put("token", Policies=links("b", "c"), Roles=links("r")) == 413
    token = await put("token", Policies=links("a", "b"), Roles=links("r"))
    assert await put(f"role/{role['ID']}", Name="r", Policies=links("c")) == 413
    assert await put(f"policy/{a['ID']}", Name="a", Rules="#" * 601) == 413
    assert (await put(f"policy/{a['ID']}", Name="a", Rules="#" * 600))["Rules"] == "#" * 600
    monkeypatch.setattr(rule_limits, "TOKEN_RULES_CHARS_MAX", 10)
    changed = await put(f"token/{token['AccessorID']}", Policies=links("a"), Description="less")
    assert changed["Description"] == "less"
