"""Every route reads field names in any letter case, and refuses a misspelt parameter or field."""

import itertools
import re
from random import Random

import httpx
import pytest
from msgspec import inspect as types

from bench.issuer import RULE, Issuer
from raftreg.core.config.entries import KINDS
from raftreg.http.operation import READ_PARAMETERS, Flag, Raw, operation_of
from raftreg.schema.fields import fold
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
#: Bodies without declared fields, and those that programs of newer versions send to their agent.
NOT_CHECKED = {
    "PUT /v1/acl/authority",
    "PUT /v1/agent/work",
    "POST /v1/agent/mesh/config",
    "POST /v1/agent/mesh/report",
}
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
    "PUT /v1/acl/token/{id}/rotate": [NOBODY, {"SecretID": "4" * 32, "GraceSeconds": 1}],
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
    return response.status_code, text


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


def misspelt(name, taken, rng):
    """Return a name with one typing error that is no other name of its route or object."""
    at = rng.randrange(len(name) - 1)
    start, (first, second), end = name[:at], name[at : at + 2], name[at + 2 :]
    middles = [second + first, second, first + first + second, first + "q"]
    found = [start + middle + end for middle in rng.sample(middles, len(middles))]
    return next(
        each for each in found if len(each) > 1 and letters(each) not in map(letters, taken)
    )


def letters(name):
    return fold(name).replace("-", "")


def target_of(name):
    method, path = name.replace("{verb}", "pass").split()
    values = iter(BODIES.get(name, [None])[:-1])
    return method, re.sub(r"\{\w+\}", lambda _: next(values, "x"), path)


def parameters_of(name):
    common = [each for each in READ_PARAMETERS if ROUTES[name].reads or each.name == "dc"]
    return [each for each in (*ROUTES[name].query, *common) if each.where == "query"]


@pytest.mark.parametrize("seed", range(2))
def test_each_misspelt_parameter_is_refused(http, seed):
    rng = Random(seed)
    for name in ROUTES:
        (method, path), taken = target_of(name), [each.name for each in parameters_of(name)]
        for right in taken:
            wrong = rng.choice([right.upper(), misspelt(right, taken, rng)])
            response = http.request(method, f"{path}?{wrong}=1")
            assert response.status_code == 400, (name, wrong)
            assert f'no parameter "{wrong}"; did you mean' in response.text, name


def test_each_flag_refuses_other_values_than_true_and_false(http):
    for name in ROUTES:
        method, path = target_of(name)
        for flag in (each.name for each in parameters_of(name) if each.kind is Flag):
            response = http.request(method, f"{path}?{flag}=flase")
            assert (response.status_code, f"?{flag}" in response.text) == (400, True), (name, flag)


def misspelt_bodies(info, rng):
    """Yield a misspelt name and a value with it, for each field at any depth of a type."""
    match info:
        case types.Metadata(type=inner) | types.UnionType(types=(inner, *_)):
            yield from misspelt_bodies(inner, rng)
        case types.CollectionType():
            yield from ((wrong, [item]) for wrong, item in misspelt_bodies(info.item_type, rng))
        case types.DictType():
            found = misspelt_bodies(info.value_type, rng)
            yield from ((wrong, {"a": item}) for wrong, item in found)
        case types.TypedDictType() | types.StructType():
            names = [field.encode_name for field in info.fields]
            for field in info.fields:
                wrong = misspelt(field.encode_name, names, rng)
                yield wrong, {wrong: "x"}
                found = misspelt_bodies(field.type, rng)
                yield from ((wrong, {field.encode_name: item}) for wrong, item in found)


@pytest.mark.parametrize("name", BODIES)
def test_each_misspelt_field_is_refused(http, name):
    rng, (method, path), declared = Random(name), target_of(name), ROUTES[name].body
    query = "?source=a&destination=b" if path.endswith("/exact") else ""
    bodies = (
        list(misspelt_bodies(types.type_info(declared), rng))
        if name != "PUT /v1/config"
        else [
            (wrong, {"Kind": kind, "Name": "x"} | body)
            for kind, shape in KINDS.items()
            for wrong, body in misspelt_bodies(types.type_info(shape), rng)
        ]
    )
    assert bodies
    for wrong, body in bodies:
        response = http.request(method, path + query, json=body)
        if response.status_code != 403 or not path.endswith("/grants"):  # needs a host's token
            assert (response.status_code, f'"{wrong}"' in response.text) == (400, True), body


def test_each_write_without_a_body_refuses_one(http):
    for name in (name for name in ROUTES if not name.startswith("GET") and not ROUTES[name].body):
        response = http.request(*target_of(name), json={"Service": "api"})
        assert (response.status_code, "takes no body" in response.text) == (400, True), name


@pytest.mark.parametrize("line", ["services deregister --node=n1 ", "maint --enable --service "])
def test_an_empty_name_does_not_mean_the_whole_host(raftreg_here, line):
    ran = raftreg_here(*line.split(" "), f"--token={SECRET}")
    assert (ran.code, "is empty" in ran.err) == (2, True)


def test_a_monitor_fails_for_a_missing_service(raftreg_here):
    assert raftreg_here("health", "--service=wbe", "--fail", f"--token={SECRET}").code == 1
    assert "empty name" in raftreg_here("health", "--service=", f"--token={SECRET}").err


def test_a_refusal_is_short_and_printable(http):
    body = {f"\r\n{n}{'x' * 500}": 1 for n in range(500)}
    response = http.put("/v1/session/create", json=body)
    assert (response.status_code, len(response.text) < 200) == (400, True)
    assert response.text.isprintable()


def test_a_command_fails_for_a_misspelt_field(raftreg_here, tmp_path):
    (tmp_path / "web.json").write_text('{"Name": "web", "Weights": {"Pasing": 3}}')
    ran = raftreg_here("services", "register", f"--token={SECRET}", str(tmp_path / "web.json"))
    assert ran.code != 0
    assert 'unknown field "Pasing" in Weights; did you mean "Passing"?' in ran.err
