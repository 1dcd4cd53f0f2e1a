"""Logins: which JWT gets a token, and what a refusal costs."""

import base64
import hmac
import json

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from structlog.testing import capture_logs

from raftreg.core.access import writes as access_writes
from raftreg.core.login import writes
from raftreg.server.access.recent_counts import REFUSALS_MAX
from raftreg.server.login.routes import REPEATS_MAX
from tests.server.access.test_routes import UNKNOWN, Acl, controlled
from tests.server.login.conftest import issuer, log_in, set_up, signed

RETRY = {"X-Raftreg-Request-Id": "client/1/1"}


def encoded(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def forged(header, secret=b""):
    text = header if isinstance(header, str) else json.dumps(header)
    start = f"{encoded(text.encode())}.{signed().split('.')[1]}"
    return f"{start}.{encoded(secret and hmac.digest(secret, start.encode(), 'sha256'))}"


async def test_a_token_lasts_from_login_to_logout(acl):
    await set_up(acl)
    body = {"AuthMethod": "CI", "BearerToken": signed() + "\r\n", "Meta": {"pod": "a"}}
    token = await Acl(acl.api, UNKNOWN).get("POST login", body)
    assert token["Description"] == 'token created via login: {"pod":"a"}'
    assert (token["AuthMethod"], token["Subject"], token["Local"]) == ("ci", "web", True)
    assert token["ServiceIdentities"] == [{"ServiceName": "web"}]
    job = Acl(acl.api, token["SecretID"])
    assert await job.get("GET token/self?stale") == token
    assert (await job.ask("GET /v1/kv/a"))[0] == 403
    assert (await acl.get("GET denials"))[0]["Description"] == "login ci: web"
    (listed,) = await acl.get("GET tokens?authmethod=ci")
    assert (await acl.get(f"PUT token/{token['AccessorID']}", listed))["SecretID"] == "<hidden>"
    for route in ("token", f"token/{token['AccessorID']}", f"token/{token['AccessorID']}/clone"):
        assert (await acl.ask(f"PUT {route}", {"AuthMethod": "other", "Local": True}))[0] == 400
    for other in (acl, Acl(acl.api)):
        assert (await other.ask("POST logout"))[0] == 403
    await job.get("POST logout")
    assert await job.ask("GET token/self") == (403, "ACL not found")


@pytest.mark.parametrize("enforce", [False, True])
async def test_a_bad_jwt_is_refused_with_its_cause_and_without_a_write(tmp_path, enforce):
    async with controlled(tmp_path, enforce=enforce) as nobody:
        acl = Acl(nobody.api, (await nobody.get("PUT bootstrap"))["SecretID"])
        await set_up(acl, BoundIssuer="https://ci")
        now_s, index, other = acl.api.clock.wall(), acl.api.machine.state.index, issuer("other")

        def own(**claims):
            return signed(iss="https://ci", **claims)

        with capture_logs() as logs:
            for cause, text in (
                ("malformed", ""),
                ("malformed", "é.é.é"),
                ("malformed", forged("[" * 9000)),
                ("malformed", forged({"alg": "RS256", "kid": [1]})),
                ("malformed", jwt.PyJWS().encode(b"[" * 9000, issuer().key, "RS256")),
                ("malformed", own(exp=None, iat=None)),
                ("malformed", own(exp=float("nan"))),
                ("malformed", own(exp=10**400)),
                ("algorithm", forged({"alg": "none"})),
                ("algorithm", forged({"alg": {}})),
                ("algorithm", forged({"alg": "\ud800"})),
                ("algorithm", forged({"alg": "HS256"}, issuer().pem.encode())),
                ("signature", forged({"alg": "RS256"})),
                ("signature", jwt.encode({}, other.key, "RS256", {"jwk": other.jwk})),
                ("audience", own(aud=["vault"])),
                ("audience", own(aud=None)),
                ("issuer", signed(iss="https://c")),
                ("issuer", signed()),
                ("expired 61 s ago", own(exp=now_s - 61)),
                ("expired", own(exp=None, iat=now_s - 211)),
                ("clocks", own(nbf=now_s + 61)),
                ("no claim value.job", own(job=None)),
                ("not a valid name", own(job="\ud800")),
            ):
                status, said = await log_in(acl, text)
                assert (status, cause in said) == (403, True), (cause, said)
        for size in (17_000, 1_000_000):
            assert (await log_in(acl, "a" * size))[0] == 413
        assert acl.api.machine.state.index == index
        assert [each["event"] for each in logs].count("login_refused") == REFUSALS_MAX
        assert "eyJ" not in str(logs)
        for claims in ({"exp": now_s - 59}, {"exp": None, "iat": now_s - 209}, {"sub": "\ud800"}):
            assert (await log_in(acl, own(**claims)))[0] == 200


async def test_an_audience_needs_bound_audiences(acl):
    await set_up(acl, BoundAudiences=[])
    assert "audience" in (await log_in(acl))[1]
    assert (await log_in(acl, signed(aud=None)))[0] == 200


async def test_keys_of_several_types(acl):
    keys = {
        "ES384": ec.generate_private_key(ec.SECP384R1()),
        "ES256": ec.generate_private_key(ec.SECP256R1()),
        "EdDSA": ed25519.Ed25519PrivateKey.generate(),
        "PS256": issuer().private,
    }
    form = Encoding.PEM, PublicFormat.SubjectPublicKeyInfo
    pems = [key.public_key().public_bytes(*form).decode() for key in keys.values()]
    await set_up(acl, JWTSupportedAlgs=list(keys), JWTValidationPubKeys=pems)
    claims = jwt.decode(signed(), options={"verify_signature": False})
    for algorithm, key in keys.items():
        text = jwt.encode(claims, jwt.Key.load(key, algorithm))
        assert (await log_in(acl, text))[0] == 200, algorithm


async def test_a_repeated_jwt_is_limited(acl):
    await set_up(acl)
    text, state = signed(), acl.api.machine.state
    for _ in range(REPEATS_MAX):
        assert (await log_in(acl, text))[0] == 200
    index = state.index
    assert ((await log_in(acl, text))[0], state.index) == (429, index)
    assert (await log_in(acl))[0] == 200
    acl.api.advance(60)
    assert (await log_in(acl, text))[0] == 200


async def test_only_the_same_jwt_gets_the_token_of_a_repeated_request(acl):
    await set_up(acl)
    text = signed()
    _, first = await log_in(acl, text, **RETRY)
    assert await log_in(acl, text, **RETRY) == (200, first)
    assert (await log_in(acl, signed(), **RETRY))[1]["SecretID"] != first["SecretID"]
    acl.api.advance(61)
    _, late = await log_in(acl, text, **RETRY)
    assert late["AccessorID"] != first["AccessorID"]
    await Acl(acl.api, late["SecretID"]).get("GET token/self")


async def test_limits_name_the_subject_and_leave_room_for_other_tokens(acl, monkeypatch):
    monkeypatch.setattr(writes, "SUBJECT_TOKENS_MAX", 2)
    monkeypatch.setattr(writes, "LOGIN_TOKENS_MAX", 3)
    monkeypatch.setattr(access_writes, "TOKENS_MAX", 3)
    await set_up(acl)
    index = acl.api.machine.state.index
    found = [await log_in(acl, signed(sub=subject)) for subject in "aaabc"]
    assert [status for status, _ in found] == [200, 200, 429, 200, 429]
    assert '"a" has 2 of 3' in found[-1][1]
    assert acl.api.machine.state.index == index + 3
    assert [(await acl.ask("PUT token", {}))[0] for _ in range(2)] == [200, 400]
    mode = await acl.get("GET mode")
    assert (mode["LoginTokens"], mode["MostLoginTokensOfASubject"]) == (3, 2)


async def test_a_method_is_deleted_with_its_rules_and_tokens(acl, monkeypatch):
    monkeypatch.setattr(access_writes, "DELETED_TOGETHER_MAX", 2)
    state = acl.api.machine.state
    size_bytes = state.size_bytes
    await set_up(acl)
    for _ in range(5):
        await log_in(acl)
    assert await acl.ask("DELETE auth-method/CI", **RETRY) == (200, True)
    for rows in ("auth-methods", "binding-rules", "tokens?authmethod=ci"):
        assert await acl.get(f"GET {rows}") == []
    assert (state.size_bytes, state.logins.subjects) == (size_bytes, {})
    assert await log_in(acl) == (403, 'ACL not found: auth method "ci" not found')


async def test_invalid_methods_are_refused(acl):
    method = issuer().method
    for cause, body in (
        ("Name must", method() | {"Name": "a b"}),
        ("jwt or kubernetes", method() | {"Type": "oidc"}),
        ("MaxTokenTTL", method() | {"MaxTokenTTL": "1s"}),
        ("TokenLocality", method() | {"TokenLocality": "x"}),
        ('did you mean "BoundIssuer"', method(BoundIsuer="x")),
        ("exactly one", method(JWTValidationPubKeys=[])),
        ("error checking JWTValidationPubKeys", method(JWTValidationPubKeys=["x"])),
        ("JWTSupportedAlgs", method(JWTSupportedAlgs=["HS256"])),
        ("must be a URL", method(JWKSURL="file:///keys")),
        ("PEM", method(JWKSURL="https://127.0.0.1:1", JWKSCACert="é")),
        ("same name", method(ClaimMappings={"a": "x", "b": "x"})),
        ("more than 64", method(BoundAudiences=["a"] * 65)),
    ):
        status, said = await acl.ask("PUT auth-method", body)
        assert (status, cause in said) == (400, True), said
    assert await acl.get("DELETE auth-method/ci") is await acl.get("DELETE binding-rule/x") is True
