"""Every route reads field names in any letter case, and names the input that it does not know."""

import itertools
import logging
import re

import httpx
import pytest

from bench.issuer import RULE, Issuer
from raftreg.client.api import RegistryClient
from raftreg.http.ignored_input import WARNING_HEADER
from raftreg.http.operation import Raw, operation_of
from tests.cli.conftest import raftreg_here, running_dev
from tests.openapi.document import application

__all__ = ["raftreg_here"]
pytestmark = pytest.mark.system

SECRET = "5e1f0000-0000-4000-8000-000000000001"
NOBODY = "00000000-1111-4111-8111-000000000000"
ISSUER = Issuer()
ROUTES = {
    f"{each.method} {each.resource.canonical}": described
    for each in application().router.routes()
    if each.method != "HEAD" and (described := operation_of(each.handler))
}
#: The route that ends the process, and those that send their head before they end.
LEFT_OUT = {
    "PUT /v1/agent/leave",
    *("GET /v1/agent/monitor", "GET /v1/agent/metrics/stream", "GET /v1/snapshot"),
}
#: Bodies without declared fields, and those that proxies of newer versions send to their agent.
NOT_CHECKED = {"PUT /v1/acl/authority", "POST /v1/agent/mesh/config", "POST /v1/agent/mesh/report"}
NODE = {"Node": "n1", "Address": "10.0.0.1"}
QUERY = {"Name": "q{n}", "Service": {"Service": "web", "OnlyPassing": True}}
DEFAULTS = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
ALLOW = {"SourceName": "a{n}", "DestinationName": "api", "Action": "allow"}
QUESTIONS = [{"Resource": "key", "Segment": "a", "Access": "read"}]
COORD = {"Vec": [0.0] * 8, "Error": 1.0, "Adjustment": 0.0, "Height": 0.1}
GOSSIP_KEY = {"Key": "x"}
#: A body for each route, after the values of the path. `{n}` is another number in each request.
#: Where the object of a route is missing, both spellings must get the same refusal.
BODIES = {
    "PUT /v1/session/create": [{"Name": "s", "TTL": "30s"}],
    "PUT /v1/datacenter/{name}": ["east", {"Services": ["web"]}],
    "PUT /v1/datacenters/invite": [{"Services": ["web"], "Insecure": True}],
    "PUT /v1/datacenters/join": [{"Invitation": "x"}],
    "PUT /v1/history/settings": [{"KeepsValues": True}],
    "PUT /v1/catalog/register": [NODE | {"Service": {"Service": "web", "Weights": {"Passing": 2}}}],
    "PUT /v1/catalog/deregister": [{"Node": "n2", "ServiceID": "db"}],
    "POST /v1/query": [QUERY],
    "PUT /v1/query/{id}": [NOBODY, QUERY],
    "PUT /v1/coordinate/update": [{"Node": "dev-1", "Coord": COORD}],
    "PUT /v1/txn": [[{"KV": {"Verb": "set", "Key": "a"}}]],
    "PUT /v1/operator/autopilot/configuration": [{"MaxTrailingLogs": 9}],
    "POST /v1/operator/keyring": [GOSSIP_KEY],
    "PUT /v1/operator/keyring": [GOSSIP_KEY],
    "DELETE /v1/operator/keyring": [GOSSIP_KEY],
    "PUT /v1/acl/mode": [{"Mode": "audit"}],
    "PUT /v1/acl/bootstrap": [{"BootstrapSecret": "x"}],
    "PUT /v1/acl/token": [{"ServiceIdentities": [{"ServiceName": "web"}]}],
    "PUT /v1/acl/token/{id}/clone": [NOBODY, {"Description": "d"}],
    "PUT /v1/acl/token/{id}": [NOBODY, {"Description": "d"}],
    "PUT /v1/acl/policy": [{"Name": "p{n}"}],
    "PUT /v1/acl/policy/{id}": [NOBODY, {"Name": "p"}],
    "PUT /v1/acl/role": [{"Name": "r{n}"}],
    "PUT /v1/acl/role/{id}": [NOBODY, {"Name": "r"}],
    "PUT /v1/acl/invitations": [{"Uses": 2, "TTLSeconds": 60}],
    "PUT /v1/acl/hosts/{node}/grants": ["n1", {"User": "u", "Services": [], "Token": "3" * 32}],
    "POST /v1/acl/authorize": [QUESTIONS],
    "POST /v1/internal/acl/authorize": [QUESTIONS],
    "POST /v1/acl/templated-policy/preview/{name}": ["builtin/service", {"Name": "web"}],
    "PUT /v1/acl/auth-method": [ISSUER.method() | {"Name": "m{n}"}],
    "PUT /v1/acl/auth-method/{name}": ["ci", ISSUER.method()],
    "PUT /v1/acl/binding-rule": [RULE],
    "PUT /v1/acl/binding-rule/{id}": [NOBODY, RULE],
    "POST /v1/acl/login": [ISSUER.login()],
    "POST /v1/acl/login/dry-run": [ISSUER.login()],
    "PUT /v1/acl/join": [{"Secret": "1" * 32, "Node": "a", "Token": "2" * 32}],
    "PUT /v1/acl/absent-hosts/forget": [{"Nodes": ["a"], "AbsentSeconds": 3600}],
    "PUT /v1/config": [DEFAULTS],
    "PUT /v1/mesh/config": [{"Operations": [{"Write": DEFAULTS}]}],
    "POST /v1/connect/intentions": [ALLOW],
    "PUT /v1/connect/intentions/{id}": [NOBODY, ALLOW | {"SourceName": "a"}],
    "PUT /v1/connect/intentions/exact": [{"Action": "deny"}],
    "POST /v1/discovery-chain/{service}": ["web", {"OverrideProtocol": "tcp"}],
    "PUT /v1/connect/ca/configuration": [{"Provider": "consul"}],
    "PUT /v1/mesh/rollouts/{service}": ["db", {"New": "v2"}],
    "PUT /v1/mesh/chaos": [{"Service": "db", "Fault": "maintenance"}],
    "PUT /v1/mesh/chaos/cluster": [{"Enabled": False}],
    "PUT /v1/agent/check/register": [{"Name": "c", "TTL": "1h"}],
    "PUT /v1/agent/check/update/{id}": ["c", {"Status": "passing"}],
    "PUT /v1/agent/service/register": [{"Name": "web", "Weights": {"Passing": 2}}],
    "PUT /v1/agent/token/{kind}": ["replication", {"Token": SECRET}],
    "POST /v1/agent/connect/authorize": [{"Target": "web", "ClientCertURI": "x"}],
}
numbers = itertools.count()


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dev")
    (folder / "token").write_text(SECRET)
    settings = "[acl]\nenabled = true\nenforce = false\n"
    settings += f'initial_management_token_file = "{folder}/token"\n'
    (folder / "dev.toml").write_text(settings)
    with running_dev(folder, "--config", str(folder / "dev.toml")) as found:
        yield found


@pytest.fixture(scope="module")
def http(dev):
    headers = {"X-Consul-Token": SECRET}
    with httpx.Client(base_url=f"http://{dev.http}", headers=headers, timeout=60) as client:
        for path, body in (
            ("acl/auth-method", ISSUER.method()),
            ("acl/binding-rule", RULE),
            ("agent/check/register", {"Name": "c", "TTL": "1h"}),
        ):
            client.put(f"/v1/{path}", json=body).raise_for_status()
        yield client


def changed(value, change):
    """Return a body in which each object has gone through a function, the innermost first."""
    if isinstance(value, list):
        return [changed(item, change) for item in value]
    if isinstance(value, dict):
        inner = {k: v if k == "Config" else changed(v, change) for k, v in value.items()}
        return change(inner)
    return value.replace("{n}", str(next(numbers))) if isinstance(value, str) else value


def send(http, name, change):
    (method, path), (*values, body) = name.split(), BODIES[name]
    path = re.sub(r"\{\w+\}", lambda _: values.pop(0), path)
    query = "?source=a&destination=b" if path.endswith("/exact") else ""
    return http.request(method, path + query, json=changed(body, change))


def outcome(response):
    text = "" if response.is_success else response.text
    return response.status_code, text, response.headers.get(WARNING_HEADER)


def test_every_route_with_fields_has_a_body_here():
    with_json = {
        name for name, each in ROUTES.items() if each.body and not isinstance(each.body, Raw)
    }
    assert with_json == BODIES.keys() | NOT_CHECKED


@pytest.mark.parametrize("name", BODIES)
def test_field_names_work_in_lower_case(http, name):
    usual = send(http, name, dict)
    lower = send(http, name, lambda fields: {k.lower(): v for k, v in fields.items()})
    assert outcome(lower) == outcome(usual)
    assert "decod" not in outcome(usual)[1]
    assert WARNING_HEADER not in usual.headers


@pytest.mark.parametrize("name", BODIES)
def test_a_misspelt_field_is_named_at_any_depth(http, name):
    depths = itertools.count()
    usual = send(http, name, lambda fields: (next(depths), fields)[1])
    for wanted in range(next(depths)):
        at = itertools.count(-wanted)
        response = send(http, name, lambda got, at=at: got if next(at) else got | {"Zork": "x"})
        if "Zork" in response.headers.get(WARNING_HEADER, ""):
            assert response.status_code == usual.status_code
        elif usual.status_code not in (403, 404):  # a refusal before the body is read
            assert (response.status_code, "Zork" in response.text) == (400, True)


def test_every_route_names_an_unknown_parameter(http):
    silent = []
    for name in sorted(ROUTES.keys() - LEFT_OUT):
        method, path = re.sub(r"\{\w+\}", "x", name.replace("{verb}", "pass")).split()
        response = http.request(method, f"{path}?zork=1")
        if '"zork" is unknown' not in response.headers.get(WARNING_HEADER, ""):
            silent.append(name)
    assert silent == []


@pytest.mark.parametrize(
    ("target", "body", "warning"),
    [
        (
            "session/create",
            {"TLL": "30s"},
            'field "TLL" is unknown and was ignored; did you mean "TTL"?',
        ),
        ("kv/a?Cas=0", None, 'parameter "Cas" is unknown and was ignored; did you mean "cas"?'),
        ("kv/a?ns=prod", None, 'parameter "ns" is unknown and was ignored.'),
        ("kv/a?%0d%0a%c3%a4", None, r'parameter "\r\n\u00e4" is unknown and was ignored.'),
        ("catalog/register", NODE | {"Checks": [{"Name": "c", "Zork": 1}]}, '"Checks[0].Zork"'),
        ("agent/check/register", {"Name": "ä", "TTL": "1h", "ServiceName": "web"}, "to the host"),
        ("kv/a?ns=default&stale&dc=dc1", None, None),
        ("session/create", {"Namespace": "default", "CreateIndex": 7, "Newer": None}, None),
    ],
)
def test_the_warning_suggests_a_name_and_spares_what_clients_add(http, target, body, warning):
    response = http.put(f"/v1/{target}", json=body)
    found = response.headers.get(WARNING_HEADER)
    assert response.status_code == 200
    assert warning in found if warning else found is None


def test_a_filter_that_a_frequent_lookup_lacks_is_named(http):
    assert '"passing"' in http.get("/v1/catalog/service/web?passing").headers[WARNING_HEADER]


@pytest.mark.parametrize(("value", "status"), [("false", 200), ("Off", 200), ("true", 404)])
def test_a_write_does_not_get_a_flag_that_is_false(http, value, status):
    http.put("/v1/kv/tree/a")
    http.delete(f"/v1/kv/tree/?recurse={value}")
    assert http.get("/v1/kv/tree/a").status_code == status


@pytest.mark.parametrize("field", ["ServiceName", "SerivceID", "service", "CheckName"])
def test_a_misspelt_part_of_a_node_does_not_remove_the_node(http, field):
    http.put("/v1/catalog/register", json=NODE)
    assert http.put("/v1/catalog/deregister", json={"Node": "n1", field: "a"}).status_code == 400
    assert http.get("/v1/catalog/node/n1").json()


@pytest.mark.parametrize(
    ("query", "fields", "status"),
    [
        ("", {"Service": {"ID": "db1"}}, 400),
        ("", {"ID": "db1"}, 400),
        ("", {"Name": "db"}, 400),
        ("?ServiceID=db1", {}, 400),
        ("?id=db1", {}, 400),
        ("", {"ID": NOBODY, "Name": "two", "Reason": "sold", "ServiceID": ""}, 200),
    ],
)
def test_ignored_input_that_names_an_instance_does_not_remove_the_node(http, query, fields, status):
    for name in ("db", "two"):
        service = {"ID": f"{name}1", "Service": name}
        http.put("/v1/catalog/register", json=NODE | {"Node": "two", "Service": service})
    found = http.put(f"/v1/catalog/deregister{query}", json={"Node": "two"} | fields)
    assert found.status_code == status
    assert bool(http.get("/v1/catalog/node/two").json()) == (status == 400)


def test_a_misspelt_prefix_does_not_delete_all_keys(http):
    http.put("/v1/kv/other")
    found = http.put("/v1/txn", json=[{"KV": {"Verb": "delete-tree", "Prefix": "q/"}}])
    assert (found.status_code, '"Prefix"' in found.text) == (400, True)
    assert http.get("/v1/kv/other").status_code == 200


@pytest.mark.parametrize("line", ["services deregister --node=n1 ", "maint --enable --service "])
def test_an_empty_name_does_not_mean_the_whole_host(raftreg_here, line):
    ran = raftreg_here(*line.split(" "), f"--token={SECRET}")
    assert (ran.code, "is empty" in ran.err) == (2, True)


def test_a_monitor_fails_for_a_missing_service(raftreg_here):
    assert raftreg_here("health", "--service=wbe", "--fail", f"--token={SECRET}").code == 1
    assert "empty name" in raftreg_here("health", "--service=", f"--token={SECRET}").err


def test_a_warning_names_only_a_few_of_many_fields(http):
    body = {f"{n}{'x' * 500}": 1 for n in range(500)}
    assert len(http.put("/v1/session/create", json=body).headers[WARNING_HEADER]) < 600


async def test_the_client_logs_a_warning_once(dev, caplog):
    body = NODE | {"Service": {"Service": "a", "Tag": ["b"]}}
    async with RegistryClient([dev.http], token=SECRET) as client:
        for _ in range(2):
            await client.request("PUT", "/v1/catalog/register", json=body)
    warning = 'The field "Service.Tag" is unknown and was ignored; did you mean "Tags"?'
    assert caplog.record_tuples == [("raftreg.client", logging.WARNING, warning)]


def test_a_command_prints_the_warning(raftreg_here, tmp_path):
    (tmp_path / "web.json").write_text('{"Name": "web", "Weights": {"Pasing": 3}}')
    ran = raftreg_here("services", "register", f"--token={SECRET}", str(tmp_path / "web.json"))
    assert ran.code == 0
    assert 'Warning: The field "Weights.Pasing" is unknown and was ignored; did' in ran.err
