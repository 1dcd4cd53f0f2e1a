"""Issuers that rotate their keys, hang, fail, or answer nonsense."""

import asyncio

import jwt
import pytest
from aiohttp import web
from structlog.testing import capture_logs

from bench.issuer import RULE
from raftreg.server.login import issuer_client, key_sets
from raftreg.server.login.problems import expiring_methods
from raftreg.server.login.token_reviews import REFUSED_S, REVIEWS_MAX
from raftreg.server.problems.rule import Moment
from raftreg_agent.access.problems import narrowed_tokens
from tests.server.access.test_routes import Acl
from tests.server.login.conftest import issuer, log_in, set_up, signed
from tests.support.waiting import eventually

REVIEWS = "/apis/authentication.k8s.io/v1/tokenreviews"
DISCOVERY = "/.well-known/openid-configuration"
ACCOUNT = {"username": "system:serviceaccount:shop:web"}


@pytest.fixture
async def rule(platform, acl):
    return await set_up(acl, JWKSURL=f"{platform.url}/keys")


async def test_a_new_key_works_at_once_and_an_unknown_one_is_fetched_once(rule, platform, acl):
    unusable = [{"kty": "oct", "k": "YQ"}, {"kty": "RSA", "n": 1}, {"kty": []}, {}]
    platform.pages["/keys"] = {"keys": [*unusable, issuer("next").jwk]}
    assert (await log_in(acl, signed("next")))[0] == 200
    acl.api.advance(key_sets.REFETCH_S)
    for _ in range(5):
        assert "signature" in (await log_in(acl))[1]
    assert platform.requests == 3


async def test_a_spiffe_bundle_gives_its_keys_for_jwts_only(platform, acl):
    keys = [issuer().jwk | {"use": "jwt-svid"}, issuer("next").jwk | {"use": "x509-svid"}]
    platform.pages["/keys"] = {"keys": keys, "spiffe_sequence": 1, "spiffe_refresh_hint": 300}
    await set_up(acl, JWKSURL=f"{platform.url}/keys")
    assert (await log_in(acl))[0] == 200
    assert (await log_in(acl, signed("next")))[0] == 403


async def test_a_key_is_replaced_under_its_id_and_wrong_signatures_fetch_once(rule, platform, acl):
    kid = {"kid": issuer().jwk["kid"]}
    platform.pages["/keys"] = {"keys": [issuer("next").jwk | kid]}
    claims = {"aud": "raftreg", "job": "web", "iat": 1, "exp": 2**40}
    assert (await log_in(acl, jwt.encode(claims, issuer("next").key, "RS256", kid)))[0] == 200
    for requests in (2, 3):
        assert {status for status, _ in await burst(acl)} == {403}
        assert platform.requests == requests
        acl.api.advance(key_sets.REFETCH_S)


@pytest.mark.parametrize("left", [[], None, [{"kty": "oct", "k": "YQ"}]])
async def test_a_fetched_set_without_keys_ends_the_known_ones(rule, platform, acl, left):
    assert (await log_in(acl))[0] == 200
    platform.pages["/keys"] = {"keys": left}
    for jwt_ in (signed("next"), signed()):  # the first one causes a fetch
        assert (await log_in(acl, jwt_))[0] == 403
        acl.api.advance(key_sets.REFETCH_S)
    said = (await acl.ask("PUT auth-method", issuer().method(JWKSURL=f"{platform.url}/keys?a")))[1]
    assert "no usable public key" in said
    platform.pages["/keys"] = {"keys": [issuer().jwk]}
    assert (await log_in(acl))[0] == 200


def burst(acl, by=""):
    return asyncio.gather(*(log_in(acl, signed(by)) for _ in range(10)))


async def test_a_failed_fetch_refuses_no_later_burst(rule, platform, acl):
    platform.pages.clear()
    assert (await log_in(acl, signed("next")))[0] == 500
    platform.pages["/keys"] = {"keys": [issuer("next").jwk]}
    acl.api.advance(key_sets.REFETCH_S)
    assert {status for status, _ in await burst(acl, "next")} == {200}
    assert platform.requests == 3


async def test_redirects_are_followed_within_the_host(platform, acl):
    for path, target in (("/old", "/keys"), ("/away", "http://localhost:1/keys")):
        platform.pages[path] = web.Response(status=301, headers={"Location": target})
    await set_up(acl, JWKSURL=f"{platform.url}/old")
    assert (await log_in(acl))[0] == 200
    _, said = await acl.ask("PUT auth-method", issuer().method(JWKSURL=f"{platform.url}/away"))
    assert "redirects to http://localhost:1" in said


async def test_each_request_to_a_slow_issuer_has_its_own_time(
    virtual_time, platform, acl, monkeypatch
):
    monkeypatch.setattr(issuer_client, "FETCH_S", 4.0)
    platform.delay_s = 2.2
    platform.pages[DISCOVERY] = {"jwks_uri": f"{platform.url}/keys"}
    await set_up(acl, OIDCDiscoveryURL=platform.url)
    platform.pages["/keys"] = {"keys": [issuer("next").jwk]}
    good = signed("next", iss=platform.url)
    assert (await log_in(acl, good))[0] == 200
    acl.api.server.issuers._verifiers.clear()  # as after a restart
    assert [(await log_in(acl, good))[0] for _ in range(2)] == [500, 200]


async def test_a_removed_key_ends_without_a_login_that_asks(rule, platform, acl):
    platform.pages["/keys"] = {"keys": [issuer("next").jwk]}
    acl.api.advance(key_sets.REFRESH_S)
    acl.api.server.issuers._refresh()

    async def is_refused():
        return (await log_in(acl))[0] == 403

    await eventually(is_refused)


async def test_a_hanging_issuer_delays_only_logins_with_unknown_keys(rule, platform, acl):
    platform.answers.clear()
    platform.pages["/keys"]["keys"].append(issuer("next").jwk)
    waiting = asyncio.gather(*(log_in(acl, signed("next")) for _ in range(5)))
    await eventually(lambda: platform.requests == 2)
    assert (await log_in(acl))[0] == 200
    await acl.get(f"DELETE binding-rule/{rule['ID']}")
    platform.answers.set()
    assert {text for _, text in await waiting} == {
        'Permission denied: no binding rule of "ci" matches'
    }
    assert platform.requests == 2


async def test_known_keys_serve_for_a_day(rule, platform, acl, monkeypatch):
    monkeypatch.setattr(issuer_client, "FETCH_S", 0.05)
    platform.answers.clear()
    acl.api.advance(key_sets.KEPT_S - 0.5)
    with capture_logs() as logs:
        assert (await log_in(acl, signed("next")))[0] == 500
    assert "no response within" in str(logs)
    (keys,) = acl.api.server.issuers._verifiers.values()
    await eventually(keys._fetch.done)
    monkeypatch.setattr(issuer_client, "FETCH_S", 600.0)
    assert (await log_in(acl))[0] == 200
    acl.api.advance(1)
    assert (await log_in(acl))[0] == 500  # without a wait
    platform.answers.set()
    acl.api.advance(key_sets.REFETCH_S)
    assert (await log_in(acl))[0] == 200


@pytest.mark.parametrize(
    "response",
    [
        {"text": '{"error": "busy"}'},
        {"text": ""},
        {"text": '{"keys": [{"a":' + "[" * 100_000},
        {"text": " " * 2**21},
        {"status": 302, "headers": {"Location": "/bad"}},
    ],
)
async def test_a_bad_response_costs_no_known_key(rule, platform, acl, response):
    platform.pages["/bad"] = web.Response(**response)
    status, said = await acl.ask("PUT auth-method", issuer().method(JWKSURL=f"{platform.url}/bad"))
    assert (status, "error checking JWKSURL" in said) == (400, True)
    platform.pages["/keys"] = web.Response(**response)
    assert (await log_in(acl, signed("next")))[0] == 500
    assert (await log_in(acl))[0] == 200


@pytest.mark.parametrize("crit", [["x"], [], None])
async def test_a_critical_extension_is_refused(rule, acl, monkeypatch, crit):
    monkeypatch.setattr(jwt.PyJWS, "_validate_headers", lambda *_, **__: None)  # it allows some
    claims = {"aud": "raftreg", "job": "web", "iat": 1, "exp": 2**40}
    for header, status in (({"x": 1}, 200), ({"x": 1, "crit": crit}, 403)):
        assert (await log_in(acl, jwt.encode(claims, issuer().key, "RS256", header)))[0] == status


async def test_discovery_binds_the_issuer(platform, acl):
    platform.pages[DISCOVERY] = {"jwks_uri": f"{platform.url}/keys"}
    await set_up(acl, OIDCDiscoveryURL=platform.url)
    assert (await log_in(acl, signed(iss=platform.url)))[0] == 200
    assert "issuer" in (await log_in(acl, signed(iss="https://other")))[1]


async def test_a_discovery_document_of_another_issuer_needs_its_name(platform, acl):
    platform.pages[DISCOVERY] = {"jwks_uri": f"{platform.url}/keys"}
    await set_up(acl, OIDCDiscoveryURL=platform.url)
    platform.pages[DISCOVERY]["issuer"] = "https://other"
    acl.api.server.issuers._verifiers.clear()  # a stored method stays in use
    assert (await log_in(acl, signed(iss=platform.url)))[0] == 200
    other = {"AuthMethod": "ci", "BearerToken": signed(iss="https://other")}
    assert platform.url not in (await log_in(acl, other["BearerToken"]))[1]
    method = issuer().method(OIDCDiscoveryURL=platform.url) | {"Name": "new"}
    for asked, wanted in ((("PUT auth-method", method), 400), (("POST login/dry-run", other), 403)):
        status, said = await acl.ask(*asked)
        assert (status, platform.url in said, "https://other" in said) == (wanted, True, True)
    await set_up(acl, OIDCDiscoveryURL=platform.url, BoundIssuer="https://other")
    await acl.get("POST login", other)


@pytest.fixture
async def kubernetes(platform, acl):
    config = {"Host": platform.url, "ServiceAccountJWT": "a.b.c"}
    await acl.get("PUT auth-method", {"Name": "ci", "Type": "kubernetes", "Config": config})
    await acl.get("PUT binding-rule", RULE | {"BindName": "${serviceaccount.name}"})
    platform.pages[REVIEWS] = {"status": {"authenticated": True, "user": ACCOUNT}}
    platform.pages["/api/v1/namespaces/shop/serviceaccounts/web"] = {"metadata": {}}
    return platform


async def test_only_a_confirmed_service_account_logs_in(kubernetes, acl):
    assert (await log_in(acl))[1]["ServiceIdentities"] == [{"ServiceName": "web"}]
    deleted = {"username": "system:serviceaccount:shop:gone"}
    for status, page in (
        (403, {"status": {"authenticated": True, "user": deleted}}),
        (403, {"status": {"user": ACCOUNT}}),
        (403, {"status": {"authenticated": True, "user": {"username": "admin"}}}),
        (500, {}),
        (500, web.Response(status=401)),
    ):
        kubernetes.pages[REVIEWS] = page
        assert (await log_in(acl))[0] == status


async def test_a_failed_review_refuses_no_other_login(kubernetes, acl):
    page, kubernetes.pages[REVIEWS] = kubernetes.pages[REVIEWS], web.Response(status=503)
    assert (await log_in(acl))[0] == 500
    kubernetes.pages[REVIEWS] = page
    assert {status for status, _ in await burst(acl)} == {200}


async def test_refused_reviews_have_a_limited_rate(virtual_time, kubernetes, acl):
    kubernetes.pages[REVIEWS] = {"status": {}}
    now = asyncio.get_running_loop().time
    began_s = now()
    assert {(await log_in(acl))[0] for _ in range(REVIEWS_MAX + 1)} == {403}
    assert now() - began_s >= REFUSED_S * 0.99


async def test_few_logins_wait_for_a_hanging_api_server(kubernetes, acl, monkeypatch):
    monkeypatch.setattr(issuer_client, "WAITING_MAX", 20)
    kubernetes.answers.clear()
    logins = asyncio.as_completed([log_in(acl) for _ in range(21)])
    with capture_logs() as logs:
        assert (await next(logins))[0] == 500
    assert "20 logins wait" in str(logs)
    await eventually(lambda: kubernetes.requests == REVIEWS_MAX)
    kubernetes.answers.set()
    assert {(await each)[0] for each in logins} == {200}


async def test_only_a_writer_sees_the_jwt_of_the_reviewer(kubernetes, acl):
    reader = await acl.get("PUT token", {"Policies": [{"Name": "builtin/global-read-only"}]})
    seen = await Acl(acl.api, reader["SecretID"]).get("GET auth-method/ci")
    assert seen["Config"]["ServiceAccountJWT"] == "<hidden>"
    await acl.get("PUT auth-method/ci", seen)
    assert (await acl.get("GET auth-method/ci"))["Config"]["ServiceAccountJWT"] == "a.b.c"


def _problems(acl):
    """Return the problems of the server after three looks."""
    for _ in range(3):
        acl.api.advance(10)
        found = acl.api.server.context.own_problems.all()
    return found


async def test_a_server_without_keys_names_its_issuer_until_that_answers(rule, platform, acl):
    issuers, keys = acl.api.server.issuers, platform.pages.pop("/keys")
    issuers._verifiers.clear()  # as after a restart
    assert (await log_in(acl))[0] == 500
    assert not acl.api.server.context.own_problems.all()
    (found,) = _problems(acl)
    assert (found.code, found.warning) == ("issuer_unavailable", False)
    assert (
        f"Server {acl.api.server.context.settings.node} can't use {platform.url}/keys" in found.fact
    )
    platform.pages["/keys"] = keys
    issuers._refresh()
    await eventually(lambda: not acl.api.server.context.own_problems.all())


async def test_an_issuer_that_is_down_is_a_warning_while_known_keys_serve(rule, platform, acl):
    platform.pages.clear()
    acl.api.advance(key_sets.REFRESH_S)
    acl.api.server.issuers._refresh()
    await eventually(lambda: platform.requests == 2 and _problems(acl))
    assert [each.warning for each in _problems(acl)] == [True]
    await log_in(acl, signed("next"))
    assert [each.warning for each in _problems(acl)] == [False]


async def test_the_outage_of_an_api_server_ends_without_a_login(kubernetes, acl):
    page = kubernetes.pages.pop(REVIEWS)
    await log_in(acl)
    assert "status 404" in _problems(acl)[0].fact
    kubernetes.pages[REVIEWS] = page
    acl.api.server.issuers._refresh()
    await eventually(lambda: not acl.api.server.context.own_problems.all())


async def test_refused_logins_are_a_problem_unless_one_client_may_be_at_fault(rule, acl):
    async def after(jwt, *clients):
        for client in clients:
            acl.api.advance(10)
            await log_in(acl, jwt, **{"X-Forwarded-For": client, "X-Raftreg-Agent": "n1"})
        return [each.code for each in acl.api.server.context.own_problems.all()]

    assert await after(signed(exp=1), "a", "a", "a") == []
    assert await after(signed(exp=1), "b") == ["logins_failing"]
    assert await after(signed(), "c") == []
    await acl.get(f"DELETE binding-rule/{rule['ID']}")
    assert await after(signed(), "a", "a", "a") == ["logins_failing"]
    await acl.get("PUT binding-rule", RULE)
    assert await after("") == []


async def test_a_wrong_audience_on_two_hosts_is_named_while_others_log_in(rule, acl):
    method = await acl.get("GET auth-method/ci")
    method["Config"]["BoundAudiences"] = ["raftreg"]
    await acl.get("PUT auth-method/ci", method)
    hosts = {"a1": "consul", "a2": "consul", "a3": "raftreg"}
    for host in hosts:
        await acl.get("PUT /v1/catalog/register", {"Node": host, "Address": "10.0.0.1"})

    async def after_logins():
        acl.api.advance(100)
        for host, audience in hosts.items():
            await log_in(acl, signed(aud=audience), **{"X-Raftreg-Agent": host})
        return acl.api.server.context.own_problems.all()

    assert await after_logins() == await after_logins() == []
    (found,) = await after_logins()
    assert (found.code, found.about) == ("logins_failing", ("auth-method ci",))
    assert found.fact.startswith("Logins by ci from a1, a2 keep failing")
    assert "audience (aud)" in found.fact
    hosts.update(a1="raftreg", a2="raftreg")
    assert await after_logins() == []


@pytest.mark.parametrize("is_held", [False, True])
async def test_an_expired_token_that_is_still_in_use_names_its_method(rule, acl, is_held):
    await acl.get("PUT auth-method/ci", await acl.get("GET auth-method/ci") | {"MaxTokenTTL": "1m"})
    secret = (await log_in(acl))[1]["SecretID"]
    authorizer, task = acl.api.server.context.authorizer, Acl(acl.api, secret)
    await task.get("GET token/self")
    acl.api.advance(60)
    assert not list(narrowed_tokens(authorizer))
    authorizer.held_secrets = lambda: [secret] * is_held
    for _ in range(3):
        acl.api.advance(10)
        if not is_held:
            await task.ask("GET token/self")
        found = list(narrowed_tokens(authorizer))
    assert [each.code for each in found] == ["login_token_expired"]
    assert "auth method ci" in found[0].fact


async def test_the_jwt_of_the_reviewer_expires(platform, acl):
    ends_s = int(acl.api.clock.wall()) + 40 * 86_400
    config = {"Host": platform.url, "ServiceAccountJWT": signed(exp=ends_s)}
    await acl.get("PUT auth-method", {"Name": "ci", "Type": "kubernetes", "Config": config})
    for days, warnings in ((-31, []), (-29, [True]), (1, [False])):
        found = expiring_methods(Moment(acl.api.machine.state, ends_s + days * 86_400))
        assert [each.warning for each in found if each] == warnings
