"""`raftreg bridge import` from the real Consul, with access control on both sides."""

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme
from click.testing import CliRunner

from raftreg.core.access.records import ANONYMOUS_ID
from raftreg_cli.main import cli
from tests.cli.conftest import Ran
from tests.cli.migration.test_bridge import address
from tests.compat.sides import Side, both
from tests.compat.test_access_control import SETTINGS, _is_bootstrapped

pytestmark = pytest.mark.system

PROGRAM = "0f1b6a0e-0a1e-4d5a-8c1a-000000000001"
RULES = 'service "web" { policy = "write" } key_prefix "web/" { policy = "write" }'
ENTRIES: list[dict[str, Any]] = [
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"local_connect_timeout_ms": 1000}},
    {"Kind": "service-defaults", "Name": "web", "Protocol": "http"},
    {"Kind": "service-defaults", "Name": "api", "Protocol": "http"},
    {
        "Kind": "service-resolver",
        "Name": "web",
        "DefaultSubset": "v1",
        "ConnectTimeout": "15s",
        "Subsets": {"v1": {"Filter": "Service.Meta.version == v1"}, "v2": {"OnlyPassing": True}},
        "Failover": {"*": {"Datacenters": ["dc2"]}},
    },
    {
        "Kind": "service-splitter",
        "Name": "web",
        "Splits": [{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}],
    },
    {
        "Kind": "service-router",
        "Name": "web",
        "Routes": [
            {
                "Match": {"HTTP": {"PathPrefix": "/api", "Methods": ["GET"]}},
                "Destination": {"Service": "api", "PrefixRewrite": "/", "RequestTimeout": "3s"},
            }
        ],
    },
    {
        "Kind": "ingress-gateway",
        "Name": "public",
        "Listeners": [{"Port": 8080, "Protocol": "http", "Services": [{"Name": "web"}]}],
    },
    {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "billing"}]},
]
#: A login of Kubernetes; Consul checks the form of the certificate and of the token only.
AUTH_METHOD = {
    "Name": "k8s",
    "Type": "kubernetes",
    "Config": {
        "Host": "https://10.0.0.1",
        "CACert": trustme.CA().cert_pem.bytes().decode(),
        "ServiceAccountJWT": "eyJhbGciOiJIUzI1NiJ9.e30.c2lnbmF0dXJl",
    },
}
OBJECTS: list[tuple[str, str, dict[str, Any]]] = [
    ("PUT", "/v1/acl/policy", {"Name": "web", "Description": "of web", "Rules": RULES}),
    ("PUT", "/v1/acl/auth-method", AUTH_METHOD),
    ("PUT", "/v1/acl/binding-rule", {"AuthMethod": "k8s", "BindType": "role", "BindName": "a"}),
    (
        "PUT",
        "/v1/acl/create",
        {"Name": "old", "Type": "client", "Rules": 'key "" { policy = "read" }'},
    ),
    ("PUT", "/v1/acl/policy", {"Name": "typo", "Rules": 'servce "a" { policy = "read" }'}),
    (
        "PUT",
        "/v1/acl/role",
        {
            "Name": "ops",
            "Policies": [{"Name": "web"}],
            "ServiceIdentities": [{"ServiceName": "api", "Datacenters": ["dc1"]}],
        },
    ),
    (
        "PUT",
        "/v1/acl/token",
        {"SecretID": PROGRAM, "Description": "web", "Policies": [{"Name": "web"}]},
    ),
    (
        "PUT",
        "/v1/acl/token",
        {
            "Description": "all",
            "Roles": [{"Name": "ops"}],
            "NodeIdentities": [{"NodeName": "one", "Datacenter": "dc1"}],
            "Local": True,
            "ExpirationTTL": "5h",
        },
    ),
    (
        "PUT",
        f"/v1/acl/token/{ANONYMOUS_ID}",
        {"Description": "Anonymous Token", "ServiceIdentities": [{"ServiceName": "guest"}]},
    ),
    *(("PUT", "/v1/config", entry) for entry in ENTRIES),
    (
        "POST",
        "/v1/connect/intentions",
        {"SourceName": "api", "DestinationName": "web", "Action": "allow", "Description": "why"},
    ),
    (
        "POST",
        "/v1/connect/intentions",
        {"SourceName": "*", "DestinationName": "web", "Action": "deny"},
    ),
    (
        "POST",
        "/v1/query",
        {"Name": "near-web", "Token": PROGRAM, "Service": {"Service": "web", "Near": "_agent"}},
    ),
    (
        "POST",
        "/v1/query",
        {
            "Name": "geo-",
            "Template": {"Type": "name_prefix_match", "Regexp": "^geo-(.+)$"},
            "Service": {"Service": "${match(1)}", "Failover": {"NearestN": 2}},
        },
    ),
]


@pytest.fixture(scope="module")
def sides(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Side, Side]]:
    """Consul with objects of each kind, and raftreg, both with access control."""
    with both(tmp_path_factory.mktemp("import"), SETTINGS, _is_bootstrapped) as started:
        for method, path, body in OBJECTS:
            asked(started[0], method, path, body)
        yield started


def asked(side: Side, method: str, path: str, body: Any = None, token: str = "") -> Any:
    """Send a request that must succeed, by default with the management token."""
    headers = {"X-Consul-Token": token or side.kept["secret"]}
    data = None if body is None else json.dumps(body).encode()
    answer = side.request(method, path, data, headers)
    assert answer.status == 200, (path, answer.body)
    return json.loads(answer.body) if answer.body else None


@pytest.fixture
def run(sides: tuple[Side, Side], tmp_path: Path) -> Callable[..., Ran]:
    """Runs `raftreg bridge import`. It never shows a secret."""
    consul, raftreg = sides
    for side in sides:
        (tmp_path / side.name).write_text(side.kept["secret"])
    where = ["--consul", address(consul), "--http-addr", address(raftreg)]
    tokens = ["--consul-token-file", tmp_path / "consul", "--token-file", tmp_path / "raftreg"]

    def command(*options: str) -> Ran:
        arguments = ["bridge", "import", *where, *map(str, tokens), *options]
        found = CliRunner().invoke(cli, arguments)
        text = found.stdout + found.stderr
        assert not [s for s in (PROGRAM, *(each.kept["secret"] for each in sides)) if s in text]
        return Ran(found.exit_code, found.stdout, found.stderr)

    return command


def test_objects_are_written_once_and_changes_on_either_side_are_told_apart(
    sides: tuple[Side, Side], run: Callable[..., Ran]
) -> None:
    """The same registries for both, because they take long to start."""
    _import_everything(sides, run)
    _import_changes(sides, run)


def _import_everything(sides: tuple[Side, Side], run: Callable[..., Ran]) -> None:
    """Programs go on with their tokens; what raftreg can't have is named with the reason."""
    consul, raftreg = sides
    shown = run()
    assert shown.code == 0, shown.err
    assert shown.out.startswith(
        "to write      1 policy, 1 role, 1 auth method, 1 binding rule, 4 tokens, 8 configuration"
    )
    assert (
        'not possible  policy/typo: Invalid rules, line 1: unknown resource "servce"' in shown.out
    )
    assert re.search(r"not possible  token/\S* \(old\): it has rules of its own", shown.out)
    assert "default_policy" not in shown.out
    assert not asked(raftreg, "GET", "/v1/query")

    done = run("--write")
    assert (done.code, "refused" in done.out) == (0, False), done.out + done.err
    again = run("--write")
    assert again.out.startswith("written       0 objects"), again.out

    asked(raftreg, "PUT", "/v1/acl/mode", {"Mode": "enforce"})
    assert asked(raftreg, "PUT", "/v1/kv/web/a", 1, PROGRAM) is True
    assert raftreg.request("PUT", "/v1/kv/b", b"", {"X-Consul-Token": PROGRAM}).status == 403
    for path in ("/v1/acl/token/self", "/v1/query", "/v1/config/service-router/web"):
        assert _content(asked(consul, "GET", path, token=_token(path, consul))) == _content(
            asked(raftreg, "GET", path, token=_token(path, raftreg))
        )
    listed = [asked(side, "GET", "/v1/connect/intentions") for side in sides]
    pairs = [
        [(row["SourceName"], row["DestinationName"], row["Action"]) for row in rows]
        for rows in listed
    ]
    assert pairs[1] == [*pairs[0], ("*", "*", "deny")]  # the default of this Consul


def _token(path: str, side: Side) -> str:
    return PROGRAM if path.endswith("/self") else side.kept["secret"]


def _content(value: Any) -> Any:
    """Return JSON without empty values, and without what a registry adds."""
    own = {"CreateIndex", "ModifyIndex", "CreateTime", "Hash", "Token"}
    if isinstance(value, dict):
        pairs = {name: _content(item) for name, item in value.items() if name not in own}
        return {name: item for name, item in pairs.items() if item}
    if isinstance(value, list):
        return sorted((_content(item) for item in value), key=repr)
    return value


def _import_changes(sides: tuple[Side, Side], run: Callable[..., Ran]) -> None:
    """What raftreg has changed stays, also a deletion."""
    consul, raftreg = sides
    policy = asked(raftreg, "GET", "/v1/acl/policy/name/web")
    asked(raftreg, "PUT", f"/v1/acl/policy/{policy['ID']}", {**policy, "Description": "ours"})
    accessor = asked(raftreg, "GET", "/v1/acl/token/self", token=PROGRAM)["AccessorID"]
    asked(raftreg, "DELETE", f"/v1/acl/token/{accessor}")
    asked(consul, "PUT", "/v1/config", {"Kind": "service-defaults", "Name": "new"})
    found = run("--write")
    assert found.out.startswith("written       1 object\n")
    assert "kept          policy/web: differs in raftreg: description\n" in found.out
    assert f"kept          token/{accessor} (web): deleted in raftreg\n" in found.out

    asked(consul, "DELETE", "/v1/config/service-defaults/new")
    assert "service-defaults/new: deleted in Consul; --delete deletes it" in run().out
    assert "deleted       1 object\n" in run("--write", "--delete").out
    replaced = run("--write", "--replace", "policy/web", "--replace", f"token/{accessor}")
    assert replaced.out.startswith("written       2 objects\n")
    assert "kept" not in replaced.out
    assert run("--replace", "policy/none").code == 2


def test_a_weak_token_is_refused_at_once(sides: tuple[Side, Side], tmp_path: Path) -> None:
    """It would see a part of the objects only, or could not write copies."""
    where = ["--consul", address(sides[0]), "--http-addr", address(sides[1])]
    (tmp_path / "raftreg").write_text(sides[1].kept["secret"])

    def refusal(command: str, token: str) -> str:
        (tmp_path / "weak").write_text(token)
        files = ["--consul-token-file", tmp_path / "weak", "--token-file", tmp_path / "raftreg"]
        found = CliRunner().invoke(cli, ["bridge", command, *where, *map(str, files)])
        assert found.exit_code == 3
        return found.stderr

    assert "the token for Consul lacks node:read on" in refusal("import", PROGRAM)
    kinds = {"node": "write", "service": "write", "key": "read"}
    rules = " ".join(f'{kind}_prefix "" {{ policy = "{right}" }}' for kind, right in kinds.items())
    policy = asked(sides[0], "PUT", "/v1/acl/policy", {"Name": "weak", "Rules": rules})
    token = asked(sides[0], "PUT", "/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})
    refused = refusal("run", token["SecretID"])
    asked(sides[0], "DELETE", f"/v1/acl/token/{token['AccessorID']}")
    asked(sides[0], "DELETE", f"/v1/acl/policy/{policy['ID']}")  # the other test counts them
    assert "the token for Consul lacks key:write on" in refused
