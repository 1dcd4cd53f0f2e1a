"""Claims, selectors and the names that rules bind."""

import json

import pytest
from msgspec.structs import replace

from bench.issuer import RULE
from raftreg.core.login.records import AuthMethod, BindingRule
from raftreg.server.login.problems import ignored_restrictions
from raftreg.server.problems.rule import Moment
from tests.server.login.conftest import log_in, set_up, signed

CONFIG = {
    "ClaimMappings": {"job": "job", "ref": "ref", "/a~1b/1": "deep", "ok": "ok"},
    "ListClaimMappings": {"groups": "groups", "teams": "teams"},
}
SELECTORS = {
    "": True,
    'value.job == "web" and value.deep == 7 and value.ok == true': True,
    '"ref" not in value and "job" in value': True,
    '"ops" in list.groups': True,
    'value.ref == "x" or value.job == "web"': True,
    'value.job != "value.ref" and value.job != list.example.com': True,
    'value.ref != "x"': False,
    'value.ref == ""': False,
    'not value.ref == "x"': False,
    'not (value.job == "web" and not value.ref != "x")': False,
    'value.ref not matches "x"': False,
    '"guests" not in list.teams': False,
}


async def test_a_missing_claim_never_helps_a_rule(acl):
    await set_up(acl, **CONFIG)
    for selector in filter(None, SELECTORS):
        await acl.get("PUT binding-rule", RULE | {"Selector": selector})
    jwt = signed(ok=True, groups="ops", teams=["guests", {}], **{"a/b": [0, 7.0]})
    shown = await acl.get("POST login/dry-run", {"AuthMethod": "ci", "BearerToken": jwt})
    assert {rule["Selector"]: rule["Binds"] for rule in shown["Rules"]} == SELECTORS
    assert shown["Claims"]["list.groups"] == ["ops"]
    assert await acl.get("GET tokens?authmethod=ci") == []


async def test_a_token_has_the_rights_of_all_rules(acl):
    await set_up(acl, {"BindType": "role", "BindName": "of-${value.job}"})
    assert (await log_in(acl))[1].endswith('matches: there is no role "of-web"')
    await acl.get("PUT role", {"Name": "of-web"})
    await acl.get("PUT policy", {"Name": "web"})
    for kind in ("service", "service", "node", "policy"):
        await acl.get("PUT binding-rule", RULE | {"BindType": kind})
    template = {"BindName": "builtin/service-keys", "BindVars": {"Name": "${value.job}"}}
    await acl.get("PUT binding-rule", RULE | template | {"BindType": "templated-policy"})
    _, token = await log_in(acl, signed(job="Web"))
    assert [each["Name"] for each in token["Roles"] + token["Policies"]] == ["of-web", "web"]
    assert token["ServiceIdentities"] == [{"ServiceName": "web"}]
    assert token["NodeIdentities"] == [{"NodeName": "web", "Datacenter": "dc1"}]
    assert token["TemplatedPolicies"][0]["TemplateVariables"] == {"Name": "web"}


@pytest.mark.parametrize("job", ["", "*", "a/b", "web\n", "\u212a", "${value.job}", "Consul"])
async def test_names_are_checked_after_substitution(acl, job):
    await set_up(acl)
    assert (await log_in(acl, signed(job=job)))[0] == 403


async def test_a_rule_that_can_never_bind_is_refused(acl):
    rule = await set_up(acl, **CONFIG)
    for wrong in (
        {"Selector": "value.jbo == a"},
        {"Selector": "value.job =="},
        {"Selector": "value.job != value.ref"},
        {"Selector": 'value.job != value["ref"]'},
        {"Selector": "value.job not in list.groups"},
        {"Selector": 'value.job matches "^${value.ref}-"'},
        {"BindName": "${value.jbo}"},
        {"BindName": "${list.groups}"},
        {"BindName": "${lower(value.job)}"},
        {"BindName": ""},
        {"BindType": "token"},
        {"BindType": "templated-policy"},
        {"BindType": "templated-policy", "BindName": "builtin/node"},
        {"AuthMethod": "none"},
    ):
        assert (await acl.ask(f"PUT binding-rule/{rule['ID']}", rule | wrong))[0] == 400, wrong
    assert await acl.get("GET binding-rules?authmethod=ci") == [rule]
    said = (await acl.ask("PUT binding-rule", RULE | {"Selector": "value.jbo == a"}))[1]
    assert "value.job" in said.partition("The auth method maps")[2]


@pytest.mark.parametrize("selector", ["value.job != value.ref", 'value.job != "${value.ref}"'])
async def test_a_stored_rule_that_compares_two_claims_matches_nothing(acl, selector):
    rule, state = await set_up(acl, **CONFIG), acl.api.machine.state
    state.logins.put_rule(
        BindingRule(id=rule["ID"], method="ci", bind_type="node", bind_name="a", selector=selector)
    )
    assert (await log_in(acl, signed(ref="web")))[0] == 403
    login = {"AuthMethod": "ci", "BearerToken": signed(ref="main")}
    (shown,) = (await acl.get("POST login/dry-run", login))["Rules"]
    assert (shown["Binds"], "value.ref as plain text" in shown["Warning"]) == (False, True)


async def test_a_name_that_limits_no_template_is_refused_and_a_stored_one_is_a_problem(acl):
    rule, state = await set_up(acl), acl.api.machine.state
    wide = {"BindType": "templated-policy", "BindName": "builtin/nomad-client"}
    for wrong in (wide | {"BindVars": {"Name": "web"}}, wide | {"BindVars": {"Service": "web"}}):
        assert (await acl.ask("PUT binding-rule", RULE | wrong))[0] == 400
    assert not any(ignored_restrictions(Moment(state, 0)))
    row = replace(state.logins.rules[rule["ID"]], bind_type="templated-policy", variable="web")
    state.logins.put_rule(replace(row, bind_name="builtin/nomad-client"))
    (found,) = filter(None, ignored_restrictions(Moment(state, 0)))
    assert (found.warning, rule["ID"] in found.remedy) == (False, True)


async def test_a_ca_for_plain_http_is_refused_and_a_stored_one_is_a_problem(platform, acl):
    url, state = f"{platform.url}/keys", acl.api.machine.state
    reviews = {"Host": url, "CACert": "a", "ServiceAccountJWT": "a.b.c"}
    for kind, config in (("jwt", {"JWKSURL": url, "JWKSCACert": "a"}), ("kubernetes", reviews)):
        status, said = await acl.ask(
            "PUT auth-method", {"Name": "a", "Type": kind, "Config": config}
        )
        assert (status, "https://" in said) == (400, True)
        state.logins.put_method(AuthMethod(name="a", type=kind, config=json.dumps(config).encode()))
        (found,) = filter(None, ignored_restrictions(Moment(state, 0)))
        assert found.subject == "auth-method a"
        state.logins.remove_method("a")


async def test_a_login_takes_no_limit_that_it_would_ignore(acl):
    await set_up(acl)
    body = {"AuthMethod": "ci", "BearerToken": signed(), "Meta": None}
    assert (await acl.ask("POST login", body | {"ExpirationTTL": "5m"}))[0] == 400
    await acl.get("POST login", body | {"Namespace": "default", "Partition": ""})


async def test_a_dry_run_says_what_was_expected_and_found(acl):
    paths = {"a.b.c": "dots", "k8s.io/pod": "slash", "groups": "many", "none": "none", "job": "job"}
    await set_up(acl, ClaimMappings=paths)

    async def dry_run(*by, **claims):
        body = {"AuthMethod": "ci", "BearerToken": signed(*by, **claims)}
        return (await acl.ask("POST login/dry-run", body))[1]

    shown = await dry_run(a={"b": {"c": 1}}, groups=["x"], **{"k8s.io": {"pod": "p"}})
    assert shown["MissingClaims"] == {
        "value.dots": 'the JWT has no claim "a.b.c"; map "/a/b/c"',
        "value.slash": 'the JWT has no claim "k8s.io/pod"; map "/k8s.io/pod"',
        "value.many": 'the claim "groups" is a list; use ListClaimMappings',
        "value.none": 'the JWT has no claim "none"',
    }
    assert (await dry_run(aud=["a", "b"])).endswith('expected ["raftreg"], found ["a", "b"]')
    assert (await dry_run(aud=None)).endswith('expected ["raftreg"], found null')
