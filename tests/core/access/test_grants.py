"""What a host may give to its users, and when the tokens of a host end."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from raftreg.core import levels
from raftreg.core.access import host_writes
from raftreg.core.access.commands import AclPolicySet, AclTokenDelete
from raftreg.core.access.host_tokens import accessors_of, granted_token, host_admit, lookup_secret
from raftreg.core.access.invitations import GrantSet, HostForget
from raftreg.core.access.principals import Principals
from raftreg.core.access.records import row_topic
from raftreg.core.access.rights import UNNAMED, Level, Resource, Rights, Rule
from raftreg.core.commands import Deregister, NodeSync, SetLiveness
from raftreg.core.expiry.lease import FORGET_AFTER_META
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.model import Node
from tests.core.access.test_invitations import LATER_MS, invited, rights
from tests.core.registry_rig import Registry

NAMES = ("n1", "n2", "web", "db", "consul", "app/web/a", "app/web2/a", "app/db/a", "other")


def joined(level=levels.NEWEST, **terms):
    registry = Registry(level)
    registry.run(host_admit(invited(registry, **terms), "n1", "host", 0))
    return registry


def grant(registry, *services, user="app"):
    token, tokens = granted_token("n1", user, services, user, 0), registry.state.acl.tokens
    former = tokens.get(token.accessor)
    return GrantSet(
        token=token,
        parent_index=tokens[token.origin.parent].modify_index,
        former_index=former.modify_index if former else 0,
    )


def writable(found):
    return {f"{r.value} {n}" for r in Resource for n in NAMES if found.allows(r, n, Level.WRITE)}


def test_a_host_has_the_keys_of_its_services_and_its_own_sessions():
    found = rights(joined(keys=True, services=("web",)), "host")
    assert writable(found) == {"node n1", "agent n1", "service web", "key app/web/a", "session n1"}
    assert not rights(joined(keys=True), "host").allows(Resource.KEY, "other", Level.READ)


@pytest.mark.parametrize("terms", [{"keys": True}, {"server": True}])
def test_a_grant_has_its_service_with_keys_sessions_and_lookups(terms):
    registry = joined(**terms)
    registry.run(grant(registry, "web"))
    found = rights(registry, "app")
    assert writable(found) == {"service web", "key app/web/a", "session n1"}
    assert found.reads_catalog
    assert not found.allows(Resource.KEY, "app/db/a", Level.READ)


def test_a_host_from_an_earlier_invitation_gains_no_right():
    registry = joined(services=("web",))
    registry.run(host_admit(invited(registry, "j", services=("web",), keys=True), "n2", "new", 0))
    registry.run(grant(registry, "web", "db"))
    assert writable(rights(registry, "host")) == {"node n1", "agent n1", "service web"}
    assert writable(rights(registry, "app")) == {"service web"}


def test_a_grant_follows_a_narrowed_policy_of_its_host():
    registry = joined()
    registry.run(grant(registry, "web", "db"))
    principals = Principals(lambda: registry.state.acl, "dc1")
    policy = registry.state.acl.policy_named("joined-hosts")
    assert row_topic("policy", policy.id) in principals.find("app", 0).topics
    narrow = replace(policy, rules='service "db" { policy = "write" }')
    registry.run(AclPolicySet(policy=narrow, update=True))
    assert writable(principals.find("app", 0).rights) == {"service db"}


_RESOURCES = (Resource.KEY, Resource.SERVICE, Resource.MESH, Resource.OPERATOR, Resource.ACL)
_RULES = st.lists(
    st.builds(Rule, st.sampled_from(_RESOURCES), st.text("aA", max_size=2)).map(
        lambda rule: replace(rule, name="", is_prefix=False) if rule.resource in UNNAMED else rule
    )
)


@given(_RULES, _RULES, st.sampled_from([Level.DENY, Level.WRITE]), st.text("aA", max_size=3))
def test_common_rules_allow_what_both_rights_allow(first, second, default, name):
    first, second = Rights(first, default), Rights(second, default)
    both = first & second
    for asked in ((r, name, level) for r in _RESOURCES for level in (Level.READ, Level.WRITE)):
        assert both.allows(*asked) == (first.allows(*asked) and second.allows(*asked))


def test_a_grant_ends_with_its_host_and_a_late_request_does_not_revive_it():
    registry = joined()
    first = grant(registry, "web")
    registry.run(first)
    registry.state = restore([b"".join(snapshot(registry.state))])
    registry.run(host_admit(invited(registry, "j", may_replace=True), "n1", "next", LATER_MS))
    assert "just changed" in registry.refusal(first)
    assert rights(registry, "app") is None


def test_a_late_change_does_not_revive_a_revoked_grant():
    registry = joined()
    registry.run(grant(registry, "web"))
    change = grant(registry, "web", "db")
    registry.run(AclTokenDelete(accessors=(change.token.accessor,)))
    assert "just changed" in registry.refusal(change)


def test_grants_are_limited_and_take_no_other_secret(monkeypatch):
    registry = joined()
    assert "already in use" in registry.refusal(grant(registry, "web", user="host"))
    monkeypatch.setattr(host_writes, "GRANTS_MAX", 1)
    assert registry.run(grant(registry, "web")) is registry.run(grant(registry, "db")) is True
    assert "revoke some" in registry.refusal(grant(registry, "web", user="second"))


def start(registry, after_s="10"):
    meta = {FORGET_AFTER_META: after_s} if after_s else {}
    registry.run(NodeSync(node=Node(name="n1", address="10.0.0.1", meta=meta)))


def test_a_host_that_is_scaled_away_loses_its_tokens_and_frees_its_name():
    registry = joined()
    registry.run(grant(registry, "web"))
    start(registry)
    registry.run(SetLiveness(node="n1", alive=False))
    registry.run(Deregister(node="n1"))
    assert not any(rights(registry, each) for each in ("host", lookup_secret("host"), "app"))
    assert registry.run(host_admit(invited(registry, "j"), "n1", "next", 1)) is True


@pytest.mark.parametrize("case", ["permanent", "server", "successor"])
def test_other_tokens_outlast_a_dead_node(case):
    registry = joined(server=case == "server")
    start(registry, "" if case == "permanent" else "10")
    registry.run(SetLiveness(node="n1", alive=False))
    if case == "successor":
        registry.run(host_admit(invited(registry, "j", may_replace=True), "n1", "next", LATER_MS))
    registry.run(Deregister(node="n1"))
    assert registry.run(HostForget(node="n1")) is False
    assert accessors_of("n1")[0] in registry.state.acl.tokens


def test_a_stopped_host_may_return_and_its_last_setting_counts():
    registry = joined()
    for after_s in ("10", "", "20"):
        start(registry, after_s)
        assert registry.run(HostForget(node="n1")) is False
        registry.run(Deregister(node="n1"))
        assert host_writes.absence_s_max(registry.state, "n1") == float(after_s or 0)
    assert registry.run(HostForget(node="n1")) is True
    assert rights(registry, "host") is None
