"""Inputs of access control."""

from collections.abc import Iterator

from bench.holds.inputs.variants import also_refused, listing
from bench.holds.request import Request, Token, filling, uuid_of
from bench.holds.store import Size
from bench.issuer import RULE, Issuer
from raftreg.core.access.rule_limits import TOKEN_RULES_CHARS_MAX
from raftreg.core.access.rules import RULES_BYTES_MAX
from raftreg.core.login.writes import METHOD_RULES_MAX
from raftreg.http.access.token_uses import USES_PATH
from raftreg.http.reply import AGENT_HEADER
from raftreg.schema.access.joining import SERVICES_MAX
from raftreg.server.access.bodies import LINKS_MAX
from raftreg.server.access.routes import QUESTIONS_MAX
from raftreg.server.login.configs import ITEMS_MAX
from raftreg.server.login.jwts import JWT_BYTES_MAX

#: Routes of features of Consul that raftreg lacks. Their responses are constant.
_ABSENT = (
    *("POST rules/translate", "GET rules/translate/x", "PUT create", "PUT update", "GET list"),
    *("PUT destroy/x", "GET info/x", "PUT clone/x"),
)
_CONSTANT = ("mode", "replication", "templated-policies", "templated-policy/name/builtin/service")


def inputs(size: Size) -> Iterator[Request]:
    """Yield the inputs."""
    for kind in ("tokens", "tokens?role={role-0}", "policies", "roles"):
        yield from listing(f"GET /v1/acl/{kind}")
    yield from _policies(max(1, LINKS_MAX * size.percent // 100))
    yield from _tokens(size)
    yield from _denials()
    yield from _invitations()
    yield from _logins(max(1, METHOD_RULES_MAX * min(size.percent, 100) // 100))
    yield from _datacenters()
    for target in _CONSTANT:
        yield Request(f"GET /v1/acl/{target}")
    for line in _ABSENT:
        yield Request(line.replace(" ", " /v1/acl/"), expect=(200, 400, 403, 404, 410, 501))
    yield Request("POST /v1/acl/templated-policy/preview/builtin/service", {"Name": "web"})
    yield Request("PUT /v1/acl/mode", {"Mode": "enforce"})
    yield Request("PUT /v1/acl/bootstrap", token=Token.NONE, expect=(403,))


def _logins(count: int) -> Iterator[Request]:
    """Yield the requests of a method with the most keys, and with many long selectors."""
    issuer, path, rule = Issuer(), "/v1/acl/auth-method", f"/v1/acl/binding-rule/{uuid_of('rule')}"
    keys = [Issuer().pem] * (ITEMS_MAX - 1) + [issuer.pem]
    yield Request(f"PUT {path}", issuer.method())
    yield Request(f"PUT {path}/ci", issuer.method(JWTValidationPubKeys=keys))
    selectors = (" and ".join([f"value.job != {n}"] * 190) for n in range(count))
    first, *rules = (Request("PUT /v1/acl/binding-rule", RULE | {"Selector": s}) for s in selectors)
    yield Request(f"PUT {rule}?cas=0", first.body)
    yield from (Request(f"GET {rule}"), Request(f"DELETE {rule}"), first.but(before=rules))
    body = issuer.login(padding=[0] * (JWT_BYTES_MAX // 3))
    yield Request("POST /v1/acl/login", body, token=Token.NONE)
    yield Request("POST /v1/acl/login/dry-run", body)
    yield Request("POST /v1/acl/logout", expect=(403,))
    yield Request(f"PUT {USES_PATH}", ["a"] * 30_000, headers={AGENT_HEADER: "edge"})
    yield from map(Request, (f"GET {path}s", f"GET {path}/ci", "GET /v1/acl/binding-rules"))
    yield Request(f"DELETE {path}/ci")


def _datacenters() -> Iterator[Request]:
    """Yield the requests about other datacenters. The scenario `datacenters` measures a join."""
    grants = {"Services": [f"{n:0256}" for n in range(SERVICES_MAX)]}
    terms = {**grants, "Addresses": ["127.0.0.1:1"], "Insecure": True}
    yield Request("PUT /v1/datacenters/invite", terms)
    yield Request("PUT /v1/datacenters/join", {**terms, "Invitation": "rr1-x"}, expect=(400,))
    yield Request("GET /v1/datacenters")
    yield Request("PUT /v1/datacenters/resume")
    yield Request("PUT /v1/datacenter/none", grants, expect=(404,))
    yield Request("DELETE /v1/datacenter/none", expect=(404,))
    yield Request("GET /v1/kv/x?dc=none", expect=(500,))
    yield Request("PUT /v1/internal/datacenter/admit", terms, token=Token.NONE, expect=(400,))
    for name in ("poll", "feed"):
        yield Request(f"GET /v1/internal/datacenter/{name}", token=Token.NONE, expect=(403,))


def _invitations() -> Iterator[Request]:
    """Yield the requests of joining. Without HTTPS, the server refuses to invite a host."""
    services = [f"{n:0256}" for n in range(SERVICES_MAX)]
    yield Request("PUT /v1/acl/invitations", {"Services": services}, expect=(409,))
    yield Request("GET /v1/acl/invitations")
    yield Request("DELETE /v1/acl/invitations/x", expect=(404,))
    yield Request("GET /v1/acl/join/ca", token=Token.NONE)
    yield Request("GET /v1/acl/join/servers", token=Token.NONE)
    yield Request("GET /v1/acl/authority")
    yield Request("PUT /v1/acl/authority", {}, expect=(400,))
    yield Request("GET /v1/acl/authority/history", token=Token.NONE)
    yield Request("GET /v1/acl/authority/history/x")
    unknown = {"Secret": "0" * 32, "Node": "x", "Token": "1" * 32}
    yield Request("PUT /v1/acl/join", unknown, token=Token.NONE, expect=(403, 429))
    yield Request("DELETE /v1/acl/hosts/x")
    yield Request("GET /v1/acl/absent-hosts")
    yield Request("PUT /v1/acl/absent-hosts/forget", {"Nodes": ["x"] * 200, "AbsentSeconds": 60})
    yield Request("DELETE /v1/acl/join", expect=(403,))
    yield Request("PUT /v1/acl/hosts/x/grants", {}, expect=(403,))
    yield Request("GET /v1/acl/hosts/x/grants", expect=(403,))
    yield Request("DELETE /v1/acl/hosts/x/grants/x", expect=(403,))


def _large_policy(name: str) -> dict[str, str]:
    rules = filling(lambda n: f"key_prefix '{name}{n}' {{policy='read'}}", RULES_BYTES_MAX)
    return {"Name": name, "Rules": "\n".join(rules).replace("'", '"')}


def _policies(count: int) -> Iterator[Request]:
    create = Request("PUT /v1/acl/policy", _large_policy("large"))
    yield from also_refused(create)
    yield Request("PUT /v1/acl/policy/{policy-0}", _large_policy("policy-0"), "of all tokens")
    yield Request("GET /v1/acl/policy/{policy-0}")
    yield Request("GET /v1/acl/policy/name/policy-0")
    names = [f"p{n}" for n in range(min(count, TOKEN_RULES_CHARS_MAX // RULES_BYTES_MAX))]
    secret = uuid_of("large")
    token = {"SecretID": secret, "Policies": [{"Name": name} for name in names]}
    yield Request(
        "GET /v1/kv/none",
        about=f"first request of a token with {len(names)} large policies",
        expect=(403,),
        headers={"X-Consul-Token": secret},
        before=[
            *(Request("PUT /v1/acl/policy", _large_policy(name)) for name in names),
            Request("PUT /v1/acl/token", token),
        ],
    )


def _tokens(size: Size) -> Iterator[Request]:
    links = {
        "Policies": [{"Name": f"policy-{n}"} for n in range(min(LINKS_MAX, size.tokens // 10))],
        "ServiceIdentities": [{"ServiceName": f"svc-{n}"} for n in range(LINKS_MAX)],
    }
    token = f"/v1/acl/token/{uuid_of('token-0')}"
    yield from also_refused(Request("PUT /v1/acl/token", links))
    yield Request(f"PUT {token}", links)
    yield Request(f"PUT {token}/clone", {})
    yield Request(f"PUT {token}/rotate", {}, expect=(400,))
    yield Request(f"GET {token}")
    yield Request("GET /v1/acl/token/self", token=Token.WIDE)
    yield Request(f"DELETE {token}")
    yield Request("PUT /v1/acl/role", links | {"Name": "large"})
    yield Request("PUT /v1/acl/role/{role-0}", links | {"Name": "role-0"}, "of all tokens")
    yield Request("GET /v1/acl/role/{role-0}")
    yield Request("GET /v1/acl/role/name/role-0")
    questions = [{"Resource": "key", "Segment": "k" * 4000, "Access": "read"}] * QUESTIONS_MAX
    yield Request("POST /v1/acl/authorize", questions, token=Token.WIDE)
    for agent in (False, True):
        yield Request("POST /v1/internal/acl/authorize", questions, token=Token.NONE, agent=agent)


def _denials() -> Iterator[Request]:
    denial = {"accessor": "a", "description": "", "source": "header", "resource": "key"}
    counts = {"level": 1, "times": 1, "last_ms": 1 << 42}
    rows = filling(lambda n: {**denial, **counts, "name": f"{n}"})
    report = Request("PUT /v1/internal/denials", rows, headers={AGENT_HEADER: "edge"})
    yield from also_refused(report.but(token=Token.NARROW))
    problems = [{"code": f"c{n}", "fact": "x" * 600, "remedy": "x" * 600} for n in range(20)]
    yield Request("PUT /v1/internal/problems", problems, headers={AGENT_HEADER: "edge"})
    yield Request("GET /v1/problems")
    yield Request("GET /v1/acl/denials")
    yield Request("DELETE /v1/acl/denials")
