"""Registrations as programs send them: zero values, newer fields, and fields of responses."""

from typing import Any

import pytest

from raftreg.errors import InvalidRequest
from raftreg.model import Node, Weights
from raftreg.schema.catalog import json as catalog_json
from raftreg.schema.catalog.checks import CheckBody, CheckKind, check_definition
from raftreg.schema.catalog.service_definition import InstanceBody, ServiceBody, service_definition
from raftreg.server.catalog.json import catalog_registration

ZEROS: tuple[Any, ...] = (None, "", 0, False, [], {})


def catalog_service(**fields: Any) -> dict[str, Any]:
    """Return the body of a catalog registration with a service."""
    return {"Node": "n", "Address": "10.0.0.1", "Service": {"Service": "web", **fields}}


def catalog_instance(sent: Any) -> Any:
    """Return the instance that a registration in the catalog stores."""
    body = {"Node": "n", "Address": "10.0.0.1", "Service": sent}
    return catalog_registration(body, datacenter="dc1").service


def catalog_check(sent: Any) -> Any:
    """Return the check that a registration in the catalog stores."""
    body = {"Node": "n", "Address": "10.0.0.1", "Check": sent}
    return catalog_registration(body, datacenter="dc1").checks[0]


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ({"Passing": 0, "Warning": 0}, (1, 1)),
        ({"Passing": 0}, (1, 1)),
        ({}, (1, 1)),
        (None, (1, 1)),
        ({"Passing": 3, "Warning": 0}, (3, 0)),
        ({"Passing": 3}, (3, 1)),
    ],
)
def test_weights_of_zero_are_not_set(given: Any, stored: tuple[int, int]) -> None:
    """Clients in Go send both weights as 0 when their caller has set none."""
    expected = Weights(*stored)
    assert catalog_instance({"Service": "web", "Weights": given}).weights == expected
    assert service_definition({"Name": "web", "Weights": given}).service.weights == expected


def test_a_passing_weight_of_zero_beside_a_warning() -> None:
    """Consul's catalog stores 1 and 1, its agent refuses it."""
    given = {"Service": "web", "Weights": {"Passing": 0, "Warning": 5}}
    assert catalog_instance(given).weights == Weights()
    with pytest.raises(InvalidRequest, match="Passing must be greater than 0"):
        service_definition(given)


@pytest.mark.parametrize("zero", ZEROS, ids=repr)
def test_zero_values_are_not_set(zero: Any) -> None:
    """Each field of a registration takes the zero value of any type as "not set"."""
    plain = {"Name": "web", "Port": 80}
    for field in ServiceBody.__annotations__.keys() - plain.keys():
        assert service_definition({**plain, field: zero}) == service_definition(plain), field
    check = {"Name": "c", "TTL": "10s"}
    for field in (
        CheckBody.__annotations__.keys() - check.keys() - {"H2PingUseTLS"}
    ):  # true if unset
        assert check_definition({**check, field: zero}) == check_definition(check), field
    row = catalog_service()
    for field in InstanceBody.__annotations__:
        given = catalog_service(**{field: zero})
        assert catalog_registration(given, datacenter="") == catalog_registration(
            row, datacenter=""
        ), field


@pytest.mark.parametrize(
    ("fields", "kind", "timeout_s"),
    [
        ({"HTTP": "http://x/", "DisableRedirects": True}, CheckKind.HTTP, 10),
        ({"TCP": "x:1", "TCPUseTLS": True}, CheckKind.TCP, 10),
        ({"UDP": "x:1"}, CheckKind.UDP, 10),
        ({"GRPC": "x:1", "GRPCUseTLS": True}, CheckKind.GRPC, 10),
        ({"H2PING": "x:1"}, CheckKind.H2PING, 10),
        ({"OSService": "nginx"}, CheckKind.OS_SERVICE, 30),
        ({"Args": ["true"]}, CheckKind.SCRIPT, 30),
        ({"ScriptArgs": ["true"], "DockerContainerID": "c", "Shell": ""}, CheckKind.DOCKER, 30),
    ],
)
def test_kinds_of_checks(fields: dict[str, Any], kind: CheckKind, timeout_s: float) -> None:
    """Each kind is known by its field, and has its own default timeout."""
    check = check_definition({"Name": "c", "Interval": "10s", **fields})
    assert (check.kind, check.timeout_s) == (kind, timeout_s)


def test_options_of_a_check_reach_its_definition() -> None:
    """The runners read these attributes, so a field that is only accepted would have no effect."""
    check = {"Name": "c", "Interval": "10s"}
    assert check_definition({**check, "HTTP": "http://x/"}).follow_redirects
    staying = check_definition({**check, "HTTP": "http://x/", "DisableRedirects": True})
    assert not staying.follow_redirects
    assert check_definition({**check, "TCP": "x:1", "TCPUseTLS": True}).tcp_tls
    grpc = {**check, "GRPC": "x:1", "GRPCUseTLS": True}
    assert not check_definition(grpc).tls_skip_verify
    assert check_definition({**grpc, "TLSSkipVerify": True}).tls_skip_verify


def test_an_h2_ping_uses_tls_by_default() -> None:
    """Clients in Go leave `false` out, so the field can only turn it off explicitly."""
    ping = {"Name": "c", "Interval": "10s", "H2PING": "x:1"}
    assert check_definition(ping).h2ping_tls
    assert not check_definition({**ping, "h2ping_use_tls": False}).h2ping_tls


def test_a_service_with_newer_fields_is_taken() -> None:
    """The default port of `Ports` counts where there is no `Port`."""
    ports = [{"Name": "http", "Port": 8080}, {"Name": "grpc", "Port": 9090, "Default": True}]
    body = {
        "Name": "api",
        "Ports": ports,
        "Locality": {"Region": "eu", "Zone": "a"},
        "Partition": "default",
        "Namespace": "default",
    }
    assert service_definition(body).service.port == 9090
    assert service_definition({**body, "Ports": ports[:1]}).service.port == 8080
    assert service_definition({**body, "Port": 80}).service.port == 80


@pytest.mark.parametrize(
    ("sent", "meant"), [("tpc", "TCP"), ("htpp", "HTTP"), ("intervall", "Interval")]
)
def test_an_unknown_field_is_refused_with_a_similar_one(sent: str, meant: str) -> None:
    """The hint has the documented spelling."""
    with pytest.raises(InvalidRequest, match=f'unknown field "{sent}"; did you mean "{meant}"'):
        check_definition({"Name": "c", "TTL": "10s", sent: "x"})


def test_a_definition_in_the_catalog_is_written_as_consul_shows_it() -> None:
    """Names in their spelling, durations as Go writes them, nothing that is not set."""
    sent = {
        "http": "http://x/",
        "interval": "90s",
        "Timeout": "0s",
        "TimeoutDuration": 5_000_000_000,
        "Header": {"X-A": ["1"], "X-Empty": ""},
        "Method": "",
        "tls_skip_verify": True,
        "TTL": "15s",
    }
    row = catalog_check({"Name": "c", "Definition": sent})
    assert row.definition == {
        "HTTP": "http://x/",
        "Interval": "1m30s",
        "Timeout": "5s",
        "Header": {"X-A": ["1"], "X-Empty": [""]},
        "TLSSkipVerify": True,
        "TTL": 15_000_000_000,
    }
    assert row.type == "http"
    for wrong in ({"HTTP": 5}, {"Interval": "often"}, {"Header": {"a": 1}}, "http", [1]):
        with pytest.raises(InvalidRequest):
            catalog_check({"Name": "c", "Definition": wrong})


def test_responses_can_be_registered_again() -> None:
    """Programs send an object back with all fields of the response."""
    proxy = {
        "DestinationServiceName": "web",
        "Upstreams": [{"DestinationName": "db", "LocalBindPort": 1}],
        "Config": {"a": 1},
    }
    body = {
        "Name": "web-proxy",
        "Kind": "connect-proxy",
        "Port": 80,
        "Tags": ["a"],
        "Meta": {"k": "v"},
        "TaggedAddresses": {"lan": {"Address": "10.0.0.1", "Port": 81}},
        "Proxy": proxy,
    }
    row = service_definition(body, node="n").service
    answered: dict[str, Any] = {**catalog_json.agent_service_json(row, datacenter="dc1")}
    assert service_definition({**answered, "ContentHash": "0"}, node="n").service == row
    assert catalog_instance(catalog_json.node_service_json(row)) == row

    node = Node(name="n", address="10.0.0.1", datacenter="dc1", meta={"k": "v"})
    sent = {"Name": "c", "Definition": {"HTTP": "http://x/", "Interval": "10s"}}
    check = catalog_check(sent)
    again = {
        **catalog_json.node_json(node),
        "Meta": None,
        "NodeMeta": node.meta,
        "Check": catalog_json.check_json(check),
    }
    command = catalog_registration(again, datacenter="dc1")
    assert (command.node, command.checks) == (node, (check,))


def test_an_agents_check_can_be_registered_again_in_the_catalog() -> None:
    """`Interval` and `Timeout` stand beside its empty `Definition`."""
    sent = {"Name": "c", "Type": "http", "Interval": "10s", "Timeout": "1s", "Definition": {}}
    shown = catalog_json.check_json(catalog_check(sent))
    assert {name: shown[name] for name in sent} == sent  # type: ignore[literal-required]


@pytest.mark.parametrize(
    ("wrong", "advice"),
    [("10", "10s"), ("10 s", "10s"), ("30 seconds", "30s"), ("1d", '10s" or "1m30s'), ([1], "10s")],
)
def test_a_wrong_duration_is_refused_with_the_right_spelling(wrong: Any, advice: str) -> None:
    """The errors for requests and files are the same."""
    with pytest.raises(InvalidRequest, match=f'Timeout: time: .*; write "{advice}"'):
        check_definition({"Name": "c", "TCP": "a:1", "Interval": "10s", "Timeout": wrong})


def test_a_proxy_as_consul_answers_it_is_taken() -> None:
    """With every field of its answer, set or not."""
    path = {"ListenerPort": 1, "Path": "/x", "LocalPathPort": 2, "Protocol": "http"}
    upstream = {
        "DestinationType": "",
        "DestinationNamespace": "",
        "DestinationPartition": "",
        "DestinationPeer": "",
        "DestinationName": "db",
        "Datacenter": "",
        "LocalBindAddress": "",
        "LocalBindPort": 5432,
        "LocalBindSocketPath": "",
        "LocalBindSocketMode": "",
        "Config": None,
        "MeshGateway": {},
        "IngressHosts": None,
        "CentrallyConfigured": False,
    }
    proxy = {
        "DestinationServiceName": "web",
        "Mode": "",
        "Config": None,
        "Upstreams": [upstream],
        "MeshGateway": {"Mode": ""},
        "Expose": {"Checks": False, "Paths": [{**path, "ParsedFromCheck": True}]},
        "TransparentProxy": None,
        "AccessLogs": None,
        "EnvoyExtensions": None,
    }
    body = {"Name": "p", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    row = service_definition(body).service
    assert row.proxy["Expose"]["Paths"][0]["ParsedFromCheck"] is True
    assert service_definition(catalog_json.agent_service_json(row)).service == row


def test_only_agents_fill_in_the_type_of_an_upstream() -> None:
    """The catalog shows a proxy as it was sent: programs compare the whole object."""
    upstream = {"DestinationName": "db", "LocalBindPort": 1}
    proxy = {"DestinationServiceName": "web", "Upstreams": [upstream]}
    body = {"Service": "p", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    assert service_definition(body).service.proxy["Upstreams"][0]["DestinationType"] == "service"
    assert "DestinationType" not in catalog_instance(body).proxy["Upstreams"][0]


@pytest.mark.parametrize("check", [{"TTL": ""}, {"TTL": None}, {"Definition": {"TCP": "a:1"}}])
def test_a_check_without_a_field_that_is_set_is_refused(check: dict[str, Any]) -> None:
    """Without it the instance would count as healthy."""
    for fields in ({"Check": check}, {"Checks": [check]}):
        with pytest.raises(InvalidRequest, match="TTL must be > 0"):
            service_definition({"Name": "web", **fields})
