"""/v1/acl and `consul acl` with access control on: the same answers as from Consul.

Differences that are meant have their reason in the table.
"""

from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

import msgspec
import pytest

from bench.issuer import RULE, Issuer
from tests.compat.compare import differences
from tests.compat.requests import NEWER, Request, delete, get, post, put
from tests.compat.sides import Side, both
from tests.compat.test_command_line import end, start

SETTINGS = 'acl { enabled = true default_policy = "deny" }'
ONE = "6f1b6a0e-0a1e-4d5a-8c1a-111111111111"
TWO = "6f1b6a0e-0a1e-4d5a-8c1a-222222222222"
NONE = "6f1b6a0e-0a1e-4d5a-8c1a-999999999999"
ANONYMOUS = "00000000-0000-0000-0000-000000000002"
MANAGEMENT = "00000000-0000-0000-0000-000000000001"
KEYS = 'key_prefix "a/" { policy = "read" }'

MISSING = {"status": "newer versions of Consul answer with 404, too"}
FIXED = {"body*": "newer versions of Consul have a second fixed policy, and other texts"}
REMOVED = {"*": "removed in Consul 1.11"}

SUBJECT = {"body*.Subject": "raftreg's own"}
ISSUER = Issuer()

TABLE = (
    put("bootstrap"),
    get("token/self"),
    get("policies", meant=FIXED),
    put("policy", {"Name": "keys", "Description": "d", "Rules": KEYS}, keep="policy"),
    get("policy/name/keys"),
    get("policy/{policy}"),
    get("policy/name/none", meant=MISSING),
    get(f"policy/{NONE}", meant=MISSING),
    put("policy", {"Name": "keys"}),
    put("policy", {"Name": "bad name!"}),
    put("policy", {}),
    put("policy", {"Name": "b", "Rules": "foo"}),
    put(
        "policy",
        {"Name": "b", "Rules": 'servce "a" { policy = "read" }'},
        meant={"status": "a probable mistake is refused"},
    ),
    put("policy", {"ID": "x", "Name": "b"}),
    put("policy", "nojson"),
    put("policy", {"Name": "b", "Foo": 1}),
    put("policy", {"Name": "c", "Datacenters": ["dc1"]}),
    put("policy/{policy}", {"Name": "keys2"}),
    put("policy/{policy}", {"ID": "other", "Name": "keys2"}),
    put("policy/{policy}", {"Name": "c"}),
    put(f"policy/{NONE}", {"Name": "new"}, meant=MISSING),
    put(f"policy/{MANAGEMENT}", {"Name": "x"}),
    delete(f"policy/{MANAGEMENT}"),
    delete(f"policy/{NONE}"),
    get("policy/"),
    delete("policy/"),
    put(
        "role",
        {
            "Name": "ops",
            "Description": "r",
            "Policies": [{"Name": "keys2"}],
            "ServiceIdentities": [{"ServiceName": "api"}],
        },
        keep="role",
    ),
    get("role/name/ops"),
    get("role/{role}"),
    get("role/name/none"),
    get(f"role/{NONE}"),
    get("roles"),
    get("roles?policy={policy}"),
    put("role", {"Name": "ops"}),
    put("role", {"Name": "o s"}),
    put("role", {}),
    put("role/{role}", {"Name": "ops2", "Policies": [{"ID": "{policy}"}]}),
    put(f"role/{NONE}", {"Name": "new"}, meant=MISSING),
    put("token", {}),
    put("token", ""),
    put(
        "token",
        {
            "Description": "t",
            "Policies": [{"Name": "keys2"}],
            "Roles": [{"Name": "ops2"}],
            "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}],
            "NodeIdentities": [{"NodeName": "n", "Datacenter": "dc1"}],
            "ExpirationTTL": "2m",
        },
    ),
    put("token", {"AccessorID": ONE, "SecretID": TWO, "Local": True}),
    put("token", {"AccessorID": ONE}),
    put("token", {"SecretID": TWO}),
    put("token", {"SecretID": "abc"}),
    put("token", {"AccessorID": "abc"}),
    put("token", {"Policies": [{"Name": "nope"}]}),
    put("token", {"Policies": [{"ID": NONE}]}),
    put("token", {"Roles": [{"Name": "nope"}]}),
    put("token", {"ExpirationTTL": "1s"}),
    put("token", {"ExpirationTime": "2020-01-01T00:00:00Z"}),
    put("token", {"ExpirationTTL": "5m", "ExpirationTime": "2099-01-01T00:00:00Z"}),
    put("token", {"ServiceIdentities": [{"ServiceName": "a b"}]}),
    put("token", {"ServiceIdentities": [{"ServiceName": ""}]}),
    put("token", {"NodeIdentities": [{"NodeName": "n"}]}),
    get(f"token/{ONE}"),
    get(f"token/{NONE}", meant=MISSING),
    put(f"token/{ONE}", {"Description": "new"}),
    put(f"token/{ONE}", {"Description": "new", "Local": True}),
    put(f"token/{ONE}", {"SecretID": NONE, "Local": True}),
    put(f"token/{ONE}", {"AccessorID": NONE, "Local": True}),
    put(f"token/{ONE}", {"ExpirationTTL": "1h", "Local": True}),
    put(f"token/{NONE}", {"Description": "new"}, meant=MISSING),
    put(f"token/{ONE}/clone", {"Description": "c"}),
    put(f"token/{ONE}/clone", ""),
    put(f"token/{NONE}/clone", {}, meant=MISSING),
    get("tokens", unordered=True),
    get("tokens?policy={policy}", unordered=True),
    get("tokens?role={role}"),
    get("tokens?authmethod=x"),
    put(f"token/{ANONYMOUS}", {"Description": "anon", "Policies": [{"Name": "keys2"}]}),
    get(f"token/{ANONYMOUS}"),
    get("token/self", headers={"X-Consul-Token": "anonymous"}),
    get("tokens", headers={"X-Consul-Token": "anonymous"}),
    get("tokens", headers={"X-Consul-Token": NONE}),
    delete(f"token/{ANONYMOUS}"),
    delete("policy/{policy}"),
    get("role/{role}"),
    get("tokens", unordered=True),
    delete("role/{role}"),
    delete("role/{role}"),
    delete(f"token/{ONE}"),
    delete(f"token/{ONE}"),
    get("token/"),
    get("replication"),
    get("auth-methods"),
    get("auth-method/x"),
    get("binding-rules"),
    get(f"binding-rule/{NONE}"),
    post("login", {"AuthMethod": "x", "BearerToken": "y"}),
    post("logout"),
    put("auth-method", ISSUER.method() | {"MaxTokenTTL": "1h", "DisplayName": "CI"}),
    get("auth-method/ci"),
    put("auth-method/ci", ISSUER.method() | {"Description": "d"}),
    get("auth-methods"),
    post("login", ISSUER.login()),
    put("binding-rule", RULE | {"Selector": "value.job == web"}, keep="rule"),
    put("binding-rule/{rule}", RULE | {"Description": "d"}),
    get("binding-rule/{rule}"),
    get("binding-rules?authmethod=ci"),
    post("login", ISSUER.login() | {"Meta": {"b": "1", "a": "2"}}, meant=SUBJECT),
    get("tokens?authmethod=ci", meant=SUBJECT),
    delete("binding-rule/{rule}"),
    delete("auth-method/ci"),
    delete("auth-method/ci"),
    get("tokens?authmethod=ci"),
    post("rules/translate", 'service "" { policy = "read" } key "a" {policy="write"}'),
    post("rules/translate", "nonsense {"),
    post(
        "/v1/internal/acl/authorize",
        [
            {"Resource": "key", "Access": "read", "Segment": "a"},
            {"Resource": "operator", "Access": "write"},
        ],
    ),
    post("/v1/internal/acl/authorize", {}),
    get("templated-policies", meant=NEWER),
    get("list", meant=REMOVED),
)

#: As in `test_command_line`. {id} is the accessor of the token that was created last.
COMMANDS = """
acl bootstrap
acl policy create -name=keys -description=d -rules=@rules.hcl
acl policy list
acl policy read -name=keys
acl policy read -name=none
acl policy update -name=keys -description=e
acl role create -name=ops -policy-name=keys -service-identity=web:dc1 -node-identity=n:dc1
acl role list
acl role read -name=ops
acl role read -name=none
acl token create -description=t -policy-name=keys -role-name=ops -service-identity=web
acl token read -self
acl token clone -id={id}
acl token update -id={id} -description=u -merge-policies -policy-name=keys
acl token update -id={id} -merge-roles -role-name=ops
acl token read -id={id}
acl token delete -id={id}
acl token delete -id={id}
acl token read -id={id}
acl role delete -name=ops
acl policy delete -name=keys
acl policy delete -name=keys
acl auth-method create -name=ci -type=jwt -config=@ci.json
acl auth-method update -name=ci -description=d
acl auth-method list
acl binding-rule create -method=ci -bind-type=service -bind-name=web
acl binding-rule list
login -method=ci -bearer-token-file=jwt -token-sink-file={id}.token
logout -token-file={id}.token
acl auth-method delete -name=ci
acl translate-rules key"a"{policy="write"}
""".strip().splitlines()


@pytest.fixture
def secured(tmp_path: Path) -> Iterator[tuple[Side, Side]]:
    """Consul and raftreg with access control; `kept` has their management tokens as `secret`."""
    with both(tmp_path, SETTINGS, _is_bootstrapped) as sides:
        yield sides


def _is_bootstrapped(side: Side) -> bool:
    answer = side.request("PUT", "/v1/acl/bootstrap")
    if answer.status == 200:
        side.kept["secret"] = msgspec.json.decode(answer.body)["SecretID"]
    return answer.status == 200


def test_answers_are_the_same(secured: tuple[Side, Side]) -> None:
    """Both sides give the same responses to the table, in its order."""
    found = [line for request in TABLE for line in compared(secured, request)]
    assert not found, "\n".join(found)


def compared(sides: tuple[Side, Side], request: Request) -> Iterator[str]:
    """Send a request to both sides; return a line for each surprise."""
    answers = []
    for side in sides:
        method, path, body = request.sent(side.kept)
        path = path if path.startswith("/") else f"/v1/acl/{path}"
        headers = {"X-Consul-Token": side.kept["secret"], **request.headers}
        answers.append(side.request(method, path, body, headers))
        if request.keep:
            side.kept[request.keep] = msgspec.json.decode(answers[-1].body)["ID"]
    lines = list(differences(sides, request, (answers[0], answers[1])))
    places = tuple(request.meant)
    for line in lines:
        if not any(fnmatchcase(line.partition(": ")[0], place) for place in places):
            yield f"{request}\n    {line}"
    for place in places:
        if not any(fnmatchcase(line.partition(": ")[0], place) for line in lines):
            yield f"{request}\n    {place} is the same now: take it out of the table"


def test_commands_do_the_same(secured: tuple[Side, Side], tmp_path: Path) -> None:
    """Exit code and output of each `consul acl` command, one after the other."""
    found, accessors = [], ["", ""]
    (tmp_path / "rules.hcl").write_text(KEYS)
    (tmp_path / "ci.json").write_bytes(msgspec.json.encode(ISSUER.method()["Config"]))
    (tmp_path / "jwt").write_text(ISSUER.sign())
    for command in COMMANDS:
        begun = [
            start(
                side,
                command.replace("{id}", accessor).split(" "),
                tmp_path,
                CONSUL_HTTP_TOKEN=side.kept["secret"],
            )
            for side, accessor in zip(secured, accessors, strict=True)
        ]
        real, ours = (end(*each) for each in zip(secured, begun, strict=True))
        # An error may be told in other words, and newer versions have more fixed policies.
        compared = 1 if real[0] or command == "acl policy list" else 2
        if real[:compared] != ours[:compared]:
            found.append(f"consul {command}\n    consul:  {real}\n    raftreg: {ours}")
        if command.startswith("acl token create"):
            accessors = [_newest_token(side) for side in secured]
    assert not found, "\n".join(found)


def _newest_token(side: Side) -> str:
    """Return the accessor of the token that was created last."""
    answer = side.request("GET", "/v1/acl/tokens", headers={"X-Consul-Token": side.kept["secret"]})
    newest = max(msgspec.json.decode(answer.body), key=lambda row: row["CreateIndex"])
    return str(newest["AccessorID"])
