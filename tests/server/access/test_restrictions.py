"""A restriction in a policy, role, token or login is applied, or the write is refused."""

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.core.access.rules import ABSENT_RESOURCES, parse_rules
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.server.access.json import PolicyBody, RoleBody, TokenBody
from raftreg.server.access.problems import IgnoredRules
from raftreg.server.login.json import AuthMethodJson, BindingRuleJson, LoginBody
from raftreg.server.problems.rule import Moment
from raftreg_cli.migration.importing.objects import Kind, record_of
from tests.server.access.test_routes import Acl, acl
from tests.server.access_rig import put_policy

__all__ = ["acl"]  # a fixture

ALL_KEYS = 'key_prefix "" { policy = "write" }\n'
#: Each follows `ALL_KEYS`, and is meant to take something away. The values are parts of the errors.
IGNORED = {
    'kv "secret/" { policy = "deny" }': 'line 2: unknown resource "kv"',
    'path "secret/*" { capabilities = ["deny"] }': 'unknown resource "path"',
    'Services "a" { policy = "deny" }': 'line 2: unknown resource "services"',
    "deny = true": 'unknown resource "deny"',
    'key_prefix "secret/" { policy = "write" deny = true }': 'unknown field "deny"',
    'key_prefix "secret/" { policy = "write" read = false }': 'unknown field "read"',
    'key "a" { policy = "write" intentions = "deny" }': 'unknown field "intentions"',
    'key "a" { policy = "write" sentinel { code = "main = false" } }': "sentinel",
    'sentinel { code = "main = false" }': 'unknown resource "sentinel"',
    'namespace "default" { key_prefix "secret/" { policy = "deny" } }': "namespace",
    'namespace_prefix "" { key_prefix "secret/" { policy = "read" } }': "namespace",
    'Partition_prefix "" { namespace "a" { key_prefix "" { policy = "DENY" } } }': "partition",
    'operator = "write" partition_prefix "" { mesh = "read" }': "partition",
    'key "" { policy = "deny" }': 'use key_prefix ""',
    'operator = "write" mesh = "READ"': 'write "read"',
    'acl = "deny"\nacl = "write"': 'line 3: "acl" is set twice',
    'acl = "read"\nacl = "write" # comment': 'line 3: "acl" is set twice',
    'key_prefix "secret/" { policy = "deny" policy = "write" }': '"policy" is set twice',
    'service "a" { policy = "read" intentions = "deny" intentions = "" }': "set twice",
}
#: These have no effect either, but could only have granted something.
HARMLESS = (
    'namespace_prefix "" { acl = "write" node_prefix "" { policy = "read" } }',
    'key "a" { policy = "write" sentinel { code = "" } }',
    'key "namespace" { policy = "deny" }\nkey "sentinel" { policy = "read" }',
    'session "" { policy = "write" }',
    'query "" { policy = "deny" }',
    'acl = "WRITE"',
    'acl = "read"\nacl = "read"',
    'key "a" { policy = "deny" policy = "deny" }\nkey "a" { policy = "write" }',
    'peering = "deny"\nidentity "a" { policy = "deny" }\nidentity_prefix "" { policy = "read" }',
)


@pytest.mark.parametrize(("rule", "message"), IGNORED.items())
async def test_an_ignored_rule_is_refused_and_a_stored_one_is_a_problem(acl, rule, message):
    text, state, find = ALL_KEYS + rule, acl.api.machine.state, IgnoredRules().problems
    status, said = await acl.ask("PUT policy", {"Name": "p", "Rules": text})
    assert (status, message in said) == (400, True), said
    with pytest.raises(InvalidRequest, match=message):
        record_of(Kind.POLICY, {"ID": "a", "Name": "p", "Rules": text}, State())
    assert Rights(parse_rules(text), Level.DENY).allows(Resource.KEY, "secret/a", Level.WRITE)
    await put_policy(acl.api, text)
    (found,) = filter(None, find(Moment(state, 0)))
    assert (found.subject, found.warning, message in found.fact) == ("policy test", False, True)
    await put_policy(acl.api, ALL_KEYS)
    assert not any(find(Moment(state, 0)))


@pytest.mark.parametrize("rule", HARMLESS)
async def test_rules_that_lose_no_restriction_are_accepted(acl, rule):
    await acl.get("PUT policy", {"Name": "p", "Rules": rule})
    assert not any(IgnoredRules().problems(Moment(acl.api.machine.state, 0)))


@pytest.mark.parametrize("text", ['acl = "deny"\nacl = "write"', '{"acl": "deny", "acl": "write"}'])
def test_the_last_of_two_values_counts_only_in_a_stored_text(text):
    assert [rule.level for rule in parse_rules(text)] == [Level.WRITE]
    with pytest.raises(InvalidRequest, match="set twice"):
        parse_rules(text, is_new=True)


def test_ignored_resources_have_no_objects_here():
    """A rule for another resource must be applied, or refused."""
    assert {"identity", "identity_prefix", "peering"} == ABSENT_RESOURCES


@pytest.mark.parametrize(
    "grants",
    [
        {"ServiceIdentities": [{"ServiceName": "web", "Datacenter": "east"}]},
        {"ServiceIdentities": [{"ServiceName": "web", "Namespace": "ops"}]},
        {"NodeIdentities": [{"NodeName": "n", "Datacenter": "dc1", "Datacenters": ["east"]}]},
        {"TemplatedPolicies": [{"TemplateName": "builtin/dns", "Datacenter": "east"}]},
        {
            "TemplatedPolicies": [
                {"TemplateName": "builtin/dns", "TemplateVariables": {"Name": "a"}}
            ]
        },
        {"TemplatedPolicies": [{"TemplateName": "builtin/dns", "TemplateVariables": {"Tag": "a"}}]},
        {"Policies": [{"Name": "global-management", "Datacenters": ["east"]}]},
        {"Datacenters": ["east"]},
        {"ExpirationTTl_s": "1h"},
        {"Expires": "1h"},
        {"Partition": "ops"},
    ],
    ids=str,
)
async def test_an_ignored_field_of_a_token_or_role_is_refused(acl: Acl, grants):
    assert (await acl.ask("PUT token", grants))[0] == 400
    assert (await acl.ask("PUT role", {"Name": "r", **grants}))[0] == 400


async def test_all_fields_of_the_go_client_are_accepted_and_can_be_written_back(acl: Acl):
    named = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "web"}}
    row = {"Description": "", "CreateIndex": 0, "ModifyIndex": 0, "Namespace": "default"}
    row |= {"Partition": "default"}
    grants = row | {
        "Hash": None,
        "Policies": [{"ID": "", "Name": "p"}],
        "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}],
        "NodeIdentities": [{"NodeName": "n", "Datacenter": "dc1"}],
        "TemplatedPolicies": [named | {"Datacenters": ["dc1"]}, {"TemplateName": "builtin/dns"}],
    }
    token = {"AccessorID": "", "SecretID": "", "Name": "ci", "Local": False}
    token |= {"Roles": [{"ID": "", "Name": "r"}], "CreateTime": "0001-01-01T00:00:00Z"}
    method = {"Name": "m", "Type": "jwt", "DisplayName": "M", "MaxTokenTTL": "1h0m0s"}
    method |= {"TokenLocality": "local", "TokenNameFormat": "${auth_method_name}"}
    public = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    config = {"JWTValidationPubKeys": [pem], "JWKSCACert": "", "JWTSupportedAlgs": ["ES256"]}
    config |= {"BoundAudiences": ["a"], "OIDCScopes": None, "VerboseOIDCLogging": False}
    rule = {"ID": "", "AuthMethod": "m", "Selector": "", "BindType": "role", "BindName": "r"}
    for kind, key, body in (
        ("policy", "ID", row | {"ID": "", "Name": "p", "Rules": "", "Datacenters": None}),
        ("role", "ID", grants | {"ID": "", "Name": "r"}),
        ("token", "AccessorID", grants | token | {"ExpirationTTL": 3600 * 10**9}),
        ("auth-method", "Name", row | method | {"Config": config}),
        ("binding-rule", "ID", row | rule | {"BindVars": {"Name": ""}}),
    ):
        path = f"{kind}/{(await acl.get(f'PUT {kind}', body))[key]}"
        await acl.get(f"PUT {path}", await acl.get(f"GET {path}"))


async def test_empty_fields_of_go_clients_are_accepted(acl: Acl):
    template = {"TemplateID": "4", "TemplateName": "builtin/dns", "TemplateVariables": {"Name": ""}}
    identity = {"ServiceName": "web", "Datacenters": None, "Namespace": "default"}
    body = {"ServiceIdentities": [identity], "TemplatedPolicies": [template]}
    made = await acl.get("PUT token", body)
    empty = {"AccessorID": "", "Local": False, "CreateTime": "0001-01-01T00:00:00Z", "Hash": None}
    await acl.get(f"PUT token/{made['AccessorID']}/clone", empty | {"Description": "a"})


@pytest.mark.parametrize(
    "limit",
    [
        {"ExpirationTTL": "1h"},
        {"Local": True},
        {"Policies": [{"Name": "builtin/global-read-only"}]},
        {"Namespace": "ops"},
        {"Expires": "1h"},
    ],
    ids=str,
)
async def test_a_clone_takes_no_limit_that_it_would_ignore(acl: Acl, limit):
    made = await acl.get("PUT token", {"Policies": [{"Name": "global-management"}]})
    assert (await acl.ask(f"PUT token/{made['AccessorID']}/clone", limit))[0] == 400


def test_fields_without_effect_restrict_nothing():
    """A new entry of `also_accepts` needs its reason here."""
    of_responses = "AuthMethod AuthMethodNamespace CreateTime Subject"
    of_old_versions = "ID Legacy Syntax Type"
    labels = "Name TokenNameFormat"
    reasons = set(f"{of_responses} {of_old_versions} {labels}".lower().split())
    for kind in (TokenBody, PolicyBody, RoleBody, AuthMethodJson, BindingRuleJson, LoginBody):
        assert set(getattr(kind, "__raftreg_also__", ())) <= reasons
