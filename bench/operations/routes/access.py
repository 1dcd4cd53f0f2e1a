"""Calls of access control."""

from collections.abc import Iterator

from bench.holds.request import Request, Token, uuid_of
from bench.issuer import RULE, Issuer
from bench.operations.routes.calls import Call, everything, in_consul, lifecycle, one, request
from raftreg.http.access.authorizer import TOKEN_HEADER
from raftreg.http.access.token_uses import USES_PATH
from raftreg.http.reply import AGENT_HEADER

_QUESTIONS = [{"Resource": "key", "Segment": "app/1", "Access": "read"}]
_LINKS = {"Policies": [{"Name": "policy-0"}]}
_OF_ONE = (
    *("mode", "templated-policies", "templated-policy/name/builtin/service", "join/ca"),
    "join/servers",
    *("authority/history", "authority/history/edge"),
)


def calls() -> Iterator[Call]:
    """Yield the calls."""
    yield from in_consul(_of_consul())
    yield from _logins()
    yield from (one(f"GET /v1/acl/{target}", token=Token.MANAGEMENT) for target in _OF_ONE)
    yield one("GET /v1/acl/policy/name/policy-0")
    yield one("POST /v1/acl/templated-policy/preview/builtin/service", {"Name": "web"})
    yield one("PUT /v1/acl/mode", {"Mode": "enforce"})
    yield one("POST /v1/acl/authorize", _QUESTIONS, token=Token.WIDE)
    for target in ("authority", "invitations", "absent-hosts", "denials"):
        yield everything(f"GET /v1/acl/{target}", token=Token.MANAGEMENT)
    rotate = f"PUT /v1/acl/token/{uuid_of('token-2')}/rotate"
    yield one(rotate, {"SecretID": uuid_of("rotated"), "GraceSeconds": 0})
    yield one("DELETE /v1/acl/hosts/host-{n}")
    yield one("PUT /v1/acl/absent-hosts/forget", {"Nodes": ["host-{n}"], "AbsentSeconds": 60})
    of_agent = {AGENT_HEADER: "edge"}
    yield one(f"PUT {USES_PATH}", [uuid_of("token-1")], headers=of_agent)
    denial = {"accessor": "a", "description": "", "source": "header", "resource": "key"}
    counts = {"name": "app/1", "level": 1, "times": 1, "last_ms": 1 << 42}
    yield one("PUT /v1/internal/denials", [denial | counts], headers=of_agent)
    yield one("DELETE /v1/acl/denials")


def _of_consul() -> Iterator[Call]:
    policy = {"Name": "job-{n}", "Rules": 'service "job-{n}" { policy = "write" }'}
    for kind, body in (
        ("policy", policy),
        ("role", _LINKS | {"Name": "job-{n}"}),
        ("token", _LINKS),
    ):
        path, key = f"/v1/acl/{kind}", "AccessorID" if kind == "token" else "ID"
        yield from lifecycle(
            request(f"PUT {path}", body, keep=("id", key)),
            request(f"DELETE {path}/{{id}}"),
            request(f"GET {path}/{{id}}"),
            request(f"PUT {path}/{{id}}", body | {"Description": "changed"}),
        )
    clone = f"PUT /v1/acl/token/{uuid_of('token-1')}/clone"
    yield one(clone, {}, keep=("id", "AccessorID"), after=[request("DELETE /v1/acl/token/{id}")])
    for target in ("token/self", "role/name/role-0", "replication"):
        yield one(f"GET /v1/acl/{target}")
    for target in ("tokens", "policies", "roles"):
        yield everything(f"GET /v1/acl/{target}", at_once=2)
    for agent in (False, True):
        yield one("POST /v1/internal/acl/authorize", _QUESTIONS, token=Token.WIDE, agent=agent)


def _logins() -> Iterator[Call]:
    issuer = Issuer()
    method = issuer.method() | {"Name": "ci-{n}"}
    create = request("PUT /v1/acl/auth-method", method)
    delete = request("DELETE /v1/acl/auth-method/ci-{n}")
    rule = RULE | {"AuthMethod": "ci-{n}"}
    bind = request("PUT /v1/acl/binding-rule", rule, keep=("id", "ID"))

    def log_in(line: str, **fields: object) -> Request:
        body = {"AuthMethod": "ci-{n}", "BearerToken": issuer.sign(exp=2**32)}
        return request(line, body, before=[bind], **fields)

    login = log_in("POST /v1/acl/login", token=Token.NONE, keep=("secret", "SecretID"))
    own = {TOKEN_HEADER: "{secret}"}
    yield from in_consul(
        lifecycle(
            create,
            delete,
            request("GET /v1/acl/auth-method/ci-{n}"),
            request("PUT /v1/acl/auth-method/ci-{n}", method | {"Description": "changed"}),
            request("GET /v1/acl/auth-methods"),
            bind,
            request("GET /v1/acl/binding-rules?authmethod=ci-{n}", before=[bind]),
            request("GET /v1/acl/binding-rule/{id}", before=[bind]),
            request("PUT /v1/acl/binding-rule/{id}", rule | {"Description": "x"}, before=[bind]),
            request("DELETE /v1/acl/binding-rule/{id}", before=[bind]),
            login,
            request("POST /v1/acl/logout", headers=own, before=[bind, login]),
            at_once=8,
        )
    )
    yield one(
        log_in("POST /v1/acl/login/dry-run"), before=[create, bind], after=[delete], at_once=8
    )
