"""Rules of access control and the decisions that follow from them."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftreg.core.access.principals import Principals
from raftreg.core.access.records import (
    MANAGEMENT_ID,
    AclPolicy,
    AclRole,
    AclSettings,
    AclToken,
    Grants,
    NodeIdentity,
    ServiceIdentity,
    hash_secret,
)
from raftreg.core.access.rights import UNNAMED, Level, Resource, Rights, Rule
from raftreg.core.access.rules import RULES_BYTES_MAX, parse_rules
from raftreg.core.access.rules_text import rules_text
from raftreg.core.access.table import AclTable
from raftreg.errors import InvalidRequest
from tests.support.properties import examples

READ, WRITE, DENY = Level.READ, Level.WRITE, Level.DENY


def rights(text, default=DENY):
    return Rights(parse_rules(text), default)


PARTS = st.sampled_from(
    (
        'key "a" { policy = "read" }',
        'key_prefix "" {\n  policy = "write"\n}',
        'service "web" { policy = "write" }',
        'service "web" { policy = "deny" }',
        'operator = "write"',
        'operator="read"',
        'node "" { policy = "read" }',
        'node "" { policy = "deny" }',
        'key "a" { policy = "list" }',
        'mesh "x" { policy = "read" }',
        'session = "read"',
        "}",
    )
)


@given(st.lists(PARTS), st.sampled_from((" ", "\n", "\n\n  ")))
def test_plain_rules_are_read_as_by_the_complete_reader(parts, space):
    """The comment leaves the text to that reader."""
    text = space.join(parts)
    found = []
    for each in (text, f"{text} # complete"):
        try:
            found.append(set(parse_rules(each, is_new=True)))
        except InvalidRequest as error:
            found.append(error.message)
    assert found[0] == found[1]


def test_exact_rules_win_over_prefixes_and_long_prefixes_over_short_ones():
    found = rights(
        """
        key_prefix "" { policy = "read" }
        key_prefix "app/" { policy = "write" }
        key_prefix "app/secret/" { policy = "deny" }
        key "app/secret/hint" { policy = "list" }
        """
    )
    levels = {"other": READ, "app/a": WRITE, "app/secret/x": DENY, "app/secret/hint": READ}
    for key, level in levels.items():
        assert found.allows(Resource.KEY, key, READ) is (level >= READ)
        assert found.allows(Resource.KEY, key, WRITE) is (level >= WRITE)


@pytest.mark.parametrize(
    "text",
    [
        'key "a" { policy = "read" }\nkey "a" { policy = "deny" }\nkey "b" { policy = "write" }',
        'key "a" { policy = "deny" }\nkey "b" { policy = "write" }\nkey "a" { policy = "write" }',
        '{"key": {"a": {"policy": "deny"}}, "key": {"b": {"policy": "write"}}}',
        '{"key": {"a": {"policy": "deny"}, "b": {"policy": "read"}, "b": {"policy": "write"}}}',
    ],
)
def test_repeated_blocks_are_merged_and_deny_wins(text):
    found = rights(text)
    assert not found.allows(Resource.KEY, "a", READ)
    assert found.allows(Resource.KEY, "b", WRITE)


def test_names_of_services_and_nodes_match_in_any_case_but_keys_do_not():
    found = rights('service "Web" { policy = "write" }\nkey "Web" { policy = "write" }')
    assert found.allows(Resource.SERVICE, "wEB", WRITE)
    assert not found.allows(Resource.KEY, "web", READ)


def test_whoever_reads_a_service_reads_its_intentions_unless_a_rule_says_otherwise():
    found = rights(
        'service "a" { policy = "write" }\nservice "b" { policy = "read" intentions = "deny" }'
    )
    assert found.allows(Resource.INTENTION, "a", READ)
    assert not found.allows(Resource.INTENTION, "a", WRITE)
    assert not found.allows(Resource.INTENTION, "b", READ)


def test_the_operator_rule_covers_the_mesh_unless_it_has_its_own():
    assert rights('operator = "write"').allows(Resource.MESH, "", WRITE)
    assert not rights('operator = "write"\nmesh = "read"').allows(Resource.MESH, "", WRITE)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('\n\nservce "a" { policy = "read" }', 'line 3: unknown resource "servce": use agent'),
        ('key "a" {\n  policy = "wirte"\n}', "line 2: unknown policy 'wirte': deny, read, write"),
        ('key "a" { }', "line 1: missing policy"),
        ('service "a" { policy = "list" }', "unknown policy 'list'"),
        ('key = "read"', "line 1: key needs a name and a block"),
        ('key "a" { polcy = "read" }', 'unknown field "polcy"'),
        ('key "a" {', "line 1"),
        ("x" * (RULES_BYTES_MAX + 1), "longer than 65536 bytes"),
    ],
)
def test_invalid_rules_name_the_line(text, message):
    with pytest.raises(InvalidRequest) as caught:
        parse_rules(text, is_new=True)
    assert message in caught.value.message


def test_rules_of_other_products_have_no_effect():
    found = parse_rules('peering = "read"\nsession "" { policy = "write" }')
    assert [rule.resource for rule in found] == [Resource.SESSION]


_names = st.text("ab/", max_size=3)
_rules = st.lists(
    st.builds(Rule, st.just(Resource.KEY), _names, st.booleans(), st.sampled_from(Level)),
    max_size=6,
)


_any_rules = st.lists(
    st.builds(
        Rule,
        st.sampled_from([each for each in Resource if each not in UNNAMED]),
        st.text(max_size=4),
        st.booleans(),
        st.sampled_from(Level),
    )
    | st.builds(Rule, st.sampled_from(list(UNNAMED)), st.just(""), st.just(False), st.just(READ)),
    max_size=6,
    unique_by=lambda rule: (rule.resource, rule.name, rule.is_prefix),
)


@given(_any_rules)
def test_rules_as_text_are_read_back(rules):
    """Intentions are a part of the rule for their service."""
    services = {(rule.name, rule.is_prefix) for rule in rules if rule.resource is Resource.SERVICE}
    rules = [
        rule
        for rule in rules
        if rule.resource is not Resource.INTENTION or (rule.name, rule.is_prefix) in services
    ]
    found = parse_rules(rules_text(rules))
    assert set(rules) <= set(found)
    assert {rule.resource for rule in set(found) - set(rules)} <= {Resource.INTENTION}


@settings(max_examples=examples(150))
@given(_rules, st.sampled_from((DENY, WRITE)), _names, st.sampled_from((READ, WRITE)))
def test_decisions_agree_with_a_plain_search(rules, default, name, level):
    """The plain search sorts all matching rules by their rank."""

    def rank(rule):
        return (not rule.is_prefix, len(rule.name), rule.level is DENY, rule.level)

    def expected(key):
        covering = [r for r in rules if key == r.name or (r.is_prefix and key.startswith(r.name))]
        return max(covering, key=rank).level if covering else default

    found = Rights(rules, default)
    assert found.allows(Resource.KEY, name, level) is (expected(name) >= level)
    below = found.allows_below(Resource.KEY, name, level)
    inside = {name, f"{name}z", *(r.name for r in rules if r.name.startswith(name))}
    inside |= {f"{r.name}z" for r in rules if r.name.startswith(name)}
    assert below is all(expected(key) >= level for key in inside)
    anywhere = {"z", *(r.name for r in rules), *(f"{r.name}z" for r in rules)}
    assert found.allows_any(Resource.KEY, level) is any(expected(key) >= level for key in anywhere)


def test_principals_combine_policies_roles_and_identities():
    table = AclTable()
    principals = Principals(lambda: table, "dc1")
    table.put_policy(AclPolicy(id="p", name="keys", rules='key_prefix "a/" { policy = "write" }'))
    elsewhere = AclPolicy(id="q", name="far", rules='operator = "write"', datacenters=("dc2",))
    table.put_policy(elsewhere)
    table.put_role(AclRole(id="r", name="ops", grants=Grants(policies=("p", "q", "gone"))))
    grants = Grants(
        service_identities=(ServiceIdentity("web"),), node_identities=(NodeIdentity("h1", "dc2"),)
    )
    table.put_token(
        AclToken(accessor="t", secret_hash=hash_secret("s"), grants=grants, roles=("r",))
    )

    found = principals.find("s", 0).rights
    assert found.allows(Resource.KEY, "a/b", WRITE)
    assert found.allows(Resource.SERVICE, "web-sidecar-proxy", WRITE)
    assert found.allows(Resource.NODE, "any", READ)
    assert not found.allows(Resource.NODE, "h1", WRITE)
    assert not found.allows(Resource.OPERATOR, "", READ)

    table.remove_policy("p")
    assert not principals.find("s", 0).rights.allows(Resource.KEY, "a/b", READ)


def test_equal_rights_are_one_object_and_expired_or_unknown_tokens_have_none():
    table = AclTable()
    principals = Principals(lambda: table, "dc1")
    for name, expires_ms in (("a", 0), ("b", 1000)):
        grants = Grants(policies=(MANAGEMENT_ID,))
        table.put_token(
            AclToken(
                accessor=name, secret_hash=hash_secret(name), grants=grants, expires_ms=expires_ms
            )
        )
    assert principals.find("a", 0).rights is principals.find("b", 999).rights
    assert principals.find("b", 1000) is None
    assert principals.find("nobody", 0) is None
    assert principals.find("", 0).is_anonymous


def test_management_allows_everything_and_a_default_of_allow_lets_rules_take_rights():
    table = AclTable()
    principals = Principals(lambda: table, "dc1")
    table.put_token(
        AclToken(
            accessor="a", secret_hash=hash_secret("a"), grants=Grants(policies=(MANAGEMENT_ID,))
        )
    )
    everything = principals.find("a", 0).rights
    assert all(everything.allows_below(resource, "", WRITE) for resource in Resource)
    assert not any(principals.find("", 0).rights.allows(r, "", READ) for r in UNNAMED)

    table.put_policy(AclPolicy(id="p", name="no", rules='key "secret" { policy = "deny" }'))
    table.put_settings(AclSettings(allow_by_default=True))
    table.put_token(
        AclToken(accessor="b", secret_hash=hash_secret("b"), grants=Grants(policies=("p",)))
    )
    found = principals.find("b", 0).rights
    assert found.allows(Resource.KEY, "other", WRITE)
    assert not found.allows(Resource.KEY, "secret", READ)


def test_a_default_of_allow_does_not_open_access_control():
    """Otherwise everybody could create a management token. Consul decides in the same way."""
    table = AclTable()
    table.put_settings(AclSettings(allow_by_default=True))
    found = Principals(lambda: table, "dc1").find("", 0).rights
    denied = {resource for resource in Resource if not found.allows(resource, "", READ)}
    assert denied == {Resource.ACL}


def test_a_policy_that_this_version_cannot_read_denies_everything():
    table = AclTable()
    table.put_settings(AclSettings(allow_by_default=True))
    table.put_policy(AclPolicy(id="p", name="new", rules='key "a" { policy = "future" }'))
    table.put_token(
        AclToken(accessor="a", secret_hash=hash_secret("a"), grants=Grants(policies=("p",)))
    )
    found = Principals(lambda: table, "dc1").find("a", 0).rights
    assert not any(
        found.allows(resource, "x", READ) for resource in Resource if resource not in UNNAMED
    )
