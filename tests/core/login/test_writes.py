"""The tables of logins in the state machine and in snapshots."""

from hashlib import sha256

import pytest
from msgspec.structs import replace

from raftreg.core.access.commands import AclBootstrap, AclTokenDelete
from raftreg.core.access.records import AclToken, Origin
from raftreg.core.commands import RestoreChunk
from raftreg.core.login import writes
from raftreg.core.login.records import (
    ANY_TOKEN,
    AuthMethod,
    AuthMethodDelete,
    AuthMethodSet,
    BindingRule,
    BindingRuleDelete,
    BindingRuleSet,
    Login,
    LoginUse,
)
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from tests.core.registry_rig import Registry

METHOD = AuthMethod(name="ci", type="jwt", config=b"{}")
RULE = BindingRule(id="r", method="ci", bind_type="service", bind_name="web")


def login(registry):
    """Create a method with a rule, and return a login by them."""
    registry.run(AuthMethodSet(method=METHOD))
    registry.run(BindingRuleSet(rule=RULE))
    token = AclToken(accessor="job", secret_hash=b"job", origin=Origin(method="ci"))
    return Login(token=token, revision=registry.state.index)


@pytest.fixture
def registry():
    return Registry()


@pytest.mark.parametrize(
    "change",
    [
        AuthMethodSet(method=METHOD),
        AuthMethodDelete(name="ci"),
        BindingRuleSet(rule=RULE, update=True),
        BindingRuleDelete(id="r"),
    ],
)
def test_no_token_follows_from_former_rules(registry, change):
    command = login(registry)
    assert registry.apply(change).topics == ()  # so agents get nothing
    assert registry.run(command) is False
    assert "job" not in registry.state.acl.tokens


def test_rules_and_tokens_that_go_with_their_method_have_that_cause(registry):
    registry.run(login(registry))
    caused, method = registry.apply(AuthMethodDelete(name="ci")).replaced
    assert (caused.cause.text, method.name) == ("its auth method was deleted", "ci")
    assert [note.name for note in caused.replaced] == ["r", "job"]


def test_limits_and_fixed_fields(registry, monkeypatch):
    monkeypatch.setattr(writes, "METHODS_MAX", 2)
    monkeypatch.setattr(writes, "METHOD_RULES_MAX", 1)
    login(registry)
    registry.run(AuthMethodSet(method=replace(METHOD, name="b")))
    for text, command in (
        ("2 auth methods", AuthMethodSet(method=replace(METHOD, name="c"))),
        ("immutable", AuthMethodSet(method=replace(METHOD, type="kubernetes"))),
        ("1 binding rules", BindingRuleSet(rule=replace(RULE, id="s"))),
        ("immutable", BindingRuleSet(rule=replace(RULE, method="b"), update=True)),
        ("not found", BindingRuleSet(rule=replace(RULE, id="s", method="c"))),
    ):
        assert text in registry.refusal(command)


def test_logins_make_no_agent_retry_its_refused_rows(registry):
    before = registry.state.acl.generation_without_logins
    assert registry.run(login(registry)) == "job"
    registry.run(AclTokenDelete(accessors=("job",)))
    assert registry.state.acl.generation_without_logins == before


def test_a_snapshot_has_all_and_a_restore_counts_as_use(registry):
    registry.run(AclBootstrap(token=AclToken(accessor="root", secret_hash=b"root")))
    registry.run(login(registry))
    registry.run(LoginUse(accessors=(ANY_TOKEN, "root")))
    data = b"".join(snapshot(registry.state))
    assert vars(restore([data]).logins) == vars(registry.state.logins)
    registry.run(AuthMethodDelete(name="ci"))
    registry.now_ms = 10**10
    digest = sha256(data).hexdigest()
    registry.run(RestoreChunk(restore_id="r", sequence=0, data=data, last=True, sha256=digest))
    assert registry.state.logins.used_ms == {"job": 10**10}
    assert list(registry.state.logins.rules) == ["r"]
