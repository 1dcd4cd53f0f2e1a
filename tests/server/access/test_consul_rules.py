"""Policies as Consul takes them. `tests/compat/test_rules.py` compares with Consul itself."""

import pytest

from raftreg.core.access.builtin import TEMPLATES
from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.core.access.rules import parse_rules
from raftreg.core.access.rules_text import rules_text
from raftreg.errors import InvalidRequest
from raftreg.server.access.bodies import policy_of
from tests.server.access.test_routes import Acl, acl

__all__ = ["acl"]  # a fixture

#: Rules, and all that they allow for the name "a".
LENIENT = {
    'key "a" { policy = "READ" }': "key:read",
    'Key_Prefix "" { Policy = "Write" }': "key:read key:write",
    'key "a" { policy = "WRITE" } key "a" { policy = "read" }': "key:read",
    'key "a" { policy = "DENY" } key "a" { policy = "write" }': "",
    'service "a" { policy = "READ" }': "service:read",
    'operator = ""': "",
    'acl = "WRITE"': "",
}


def allowed(rights: Rights) -> str:
    return " ".join(
        f"{resource.value}:{level.name.lower()}"
        for resource in Resource
        for level in (Level.READ, Level.WRITE)
        if rights.allows(resource, "a", level) or rights.allows(resource, "", level)
    )


@pytest.mark.parametrize(("text", "expected"), LENIENT.items())
def test_lenient_rules_are_accepted(text: str, expected: str) -> None:
    rules = parse_rules(text)
    assert allowed(Rights(rules, Level.DENY)) == expected
    assert set(parse_rules(rules_text(rules))) == set(rules)
    assert policy_of({"Name": "p", "Rules": text}, "id").rules == text


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('acl = "write" ACL = "deny"', '"acl" is set twice'),
        ('key "a" { policy = "write" Policy = "deny" }', '"policy" is set twice'),
    ],
)
def test_rules_that_may_allow_more_than_was_meant_are_refused(text: str, message: str) -> None:
    with pytest.raises(InvalidRequest, match=message):
        parse_rules(text)


def test_only_intentions_that_are_written_win_over_a_denied_service() -> None:
    deny = parse_rules('service_prefix "" { policy = "deny" }')
    written = parse_rules('service_prefix "" { policy = "read" intentions = "write" }')
    assert allowed(Rights((*deny, *written), Level.DENY)) == "intention:read intention:write"
    for implied in TEMPLATES.values():
        assert "intention" not in allowed(Rights((*deny, *implied), Level.DENY))


async def test_the_name_of_a_policy_may_have_one_slash(acl: Acl) -> None:
    made = await acl.get("PUT policy", {"Name": "team-a/web"})
    for name in ("team-a/web", "team-a%2Fweb"):
        assert (await acl.get(f"GET policy/name/{name}"))["ID"] == made["ID"]
    await acl.get("PUT token", {"Policies": [{"Name": "team-a/web"}]})
    for name in ("/web", "a/b/c", "Builtin/web", "a/" + "b" * 127):
        assert (await acl.ask("PUT policy", {"Name": name}))[0] == 400


async def test_write_prefix_asks_for_all_keys_with_a_prefix(acl: Acl) -> None:
    rules = 'key_prefix "a/" { policy = "write" } key "a/b/c" { policy = "read" }'
    await acl.get("PUT policy", {"Name": "keys", "Rules": rules})
    made = await acl.get("PUT token", {"Policies": [{"Name": "keys"}]})
    question = {"Resource": "key", "Access": "write-prefix"}
    asked = [{**question, "Segment": prefix} for prefix in ("a/", "a/b/", "a/x/", "")]
    answers = await Acl(acl.api, made["SecretID"]).get("POST authorize", asked)
    assert [each["Allow"] for each in answers] == [False, False, True, False]
    assert (await acl.ask("POST authorize", [{**question, "Resource": "node"}]))[0] == 400
