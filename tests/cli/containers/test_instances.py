"""From the labels and ports of a container to its instances."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.schema.catalog.service_definition import service_definition
from raftreg_cli.containers.container import Container, is_stop_signal
from raftreg_cli.containers.instances import Rules, instances_of
from tests.cli.containers.engine import described

TWO = {"80/tcp": [("0.0.0.0", 8080)], "443/tcp": [("0.0.0.0", 8443)], "9/tcp": []}
HOST = {"NetworkMode": "host"}


def mapped(container, **rules):
    """Return the instances as the agent reads them, and the reasons of mistakes."""
    rules = Rules(**{"node": "host-1", "address": "10.0.0.21"} | rules)
    instances, mistakes = instances_of(msgspec.convert(container, Container), rules)
    assert {mistake.subject for mistake in mistakes} <= {"container web-1"}
    return [service_definition(each.body) for each in instances], [each.reason for each in mistakes]


def rows(container, **rules):
    found, mistakes = mapped(container, **rules)
    assert mistakes == []
    return [each.service for each in found]


def test_a_named_container():
    container = described(SERVICE_NAME="web", SERVICE_TAGS=r"a,b\,c,", SERVICE_REGION="eu")
    [found], _ = mapped(container)
    row, [check] = found.service, found.checks
    assert (row.id, row.name, row.address, row.port) == ("host-1:web-1:80", "web", "", 8080)
    assert (row.tags, row.meta) == (("a", "b,c"), {"region": "eu"})
    assert (check.check_id, check.tcp) == ("service:host-1:web-1:80", "10.0.0.21:8080")


@pytest.mark.parametrize(
    ("container", "names", "with_registrator"),
    [
        ({}, [], ["nginx"]),
        ({"image": "hub:5000/a/redis@sha256:ab"}, [], ["redis"]),
        ({"ports": TWO}, [], ["nginx-80", "nginx-443"]),
        ({"ports": TWO, "SERVICE_NAME": "web"}, ["web-80", "web-443"], None),
        ({"ports": TWO, "SERVICE_80_NAME": "web"}, ["web"], ["web", "nginx-443"]),
        ({"ports": TWO, "SERVICE_NAME": "a", "SERVICE_80_IGNORE": "1"}, ["a-443"], None),
        ({"SERVICE_NAME": "web", "SERVICE_IGNORE": "yes", "ports": {}}, [], None),
        ({"SERVICE_NAME": "web", "SERVICE_IGNORE": "false"}, ["web"], None),
        ({"config": {"Env": ["SERVICE_NAME=old"]}}, ["old"], None),
        ({"config": {"Env": ["SERVICE_NAME=old"]}, "SERVICE_NAME": "new"}, ["new"], None),
        ({"config": {"Env": ["SERVICE_NAME=old"]}, "SERVICE_NAME": ""}, [], ["nginx"]),
    ],
)
def test_names(container, names, with_registrator):
    assert [row.name for row in rows(described(**container))] == names
    found = rows(described(**container), registrator=True)
    assert [row.name for row in found] == (with_registrator or names)


def test_a_udp_port_has_a_tag_and_no_probe():
    ports = {"53/tcp": [("", 1053)], "53/udp": [("", 2053)]}
    [tcp, udp], _ = mapped(described(ports=ports, SERVICE_53_NAME="dns", SERVICE_CHECK_TCP="true"))
    assert (tcp.service.port, len(tcp.checks)) == (1053, 1)
    assert (udp.service.id, udp.service.port) == ("host-1:web-1:53:udp", 2053)
    assert (udp.service.tags, udp.checks) == (("udp",), ())


def test_variables_are_metadata_only_as_with_registrator():
    config = {"Env": ["SERVICE_PASSWORD=secret", "SERVICE_CHECK_KEY=secret", "OTHER=1"]}
    assert rows(described(config=config, SERVICE_NAME="web"))[0].meta == {}
    del config["Env"][1]
    assert rows(described(config=config), registrator=True)[0].meta == {"password": "secret"}


@pytest.mark.parametrize(
    ("host", "bindings", "expected"),
    [
        ("10.0.0.21", [("::", 1), ("0.0.0.0", 2)], ("", 2, "10.0.0.21:2")),
        ("fd00::21", [("::", 1), ("0.0.0.0", 2)], ("", 1, "[fd00::21]:1")),
        ("10.0.0.21", [("127.0.0.1", 1), ("10.9.0.1", 2)], ("10.9.0.1", 2, "10.9.0.1:2")),
        ("10.0.0.21", [("10.9.0.1", 1), ("10.0.0.21", 2)], ("", 2, "10.0.0.21:2")),
        ("127.0.0.2", [("127.0.0.1", 1)], ("127.0.0.1", 1, "127.0.0.1:1")),
    ],
)
def test_published_addresses(host, bindings, expected):
    [found], _ = mapped(described(ports={"80/tcp": bindings}, SERVICE_NAME="web"), address=host)
    assert (found.service.address, found.service.port, found.checks[0].tcp) == expected


@pytest.mark.parametrize(
    ("container", "network", "expected"),
    [
        ({"SERVICE_80_NAME": "a"}, "back", ("172.18.0.2", 80)),
        ({"SERVICE_81_NAME": "a"}, "back", ("172.18.0.2", 81)),
        ({"SERVICE_81_NAME": "a", "HostConfig": HOST, "ports": {}}, "back", ("", 81)),
        (
            {
                "SERVICE_NAME": "a",
                "HostConfig": HOST,
                "ports": {},
                "config": {"ExposedPorts": {"82/tcp": {}}},
            },
            "",
            ("", 82),
        ),
    ],
)
def test_ports_that_are_not_published(container, network, expected):
    [row] = rows(described(**container), network=network)
    assert (row.address, row.port) == expected


def test_a_port_that_is_published_on_a_bridge_is_registered_with_a_warning():
    container = described(ports={"80/tcp": [("172.18.0.1", 8080)]}, SERVICE_NAME="web")
    [found], [reason] = mapped(container)
    assert found.service.address == "172.18.0.1"
    assert "publish it with -p 10.0.0.21:8080:80" in reason
    assert mapped(container, address="127.0.0.1")[1] == []


def test_a_container_outside_the_network():
    found, [reason] = mapped(described(SERVICE_NAME="web"), network="front")
    assert found == []
    assert "no address in the network front" in reason


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({"CHECK_HTTP": "/a?b"}, {"url": "http://10.0.0.21:8080/a?b", "follow_redirects": False}),
        (
            {"CHECK_HTTPS": "/", "CHECK_HTTPS_METHOD": "HEAD"},
            {"url": "https://10.0.0.21:8080/", "method": "HEAD"},
        ),
        ({"CHECK_HTTPS": "/", "CHECK_TLS_SKIP_VERIFY": "true"}, {"tls_skip_verify": True}),
        (
            {"CHECK_GRPC": "1", "CHECK_GRPC_USE_TLS": "1"},
            {"grpc": "10.0.0.21:8080", "grpc_tls": True},
        ),
        ({"CHECK_TTL": "30s", "CHECK_INTERVAL": "1s"}, {"ttl_s": 30, "interval_s": 0}),
        ({"CHECK_INTERVAL": "3s", "CHECK_TIMEOUT": "2s"}, {"interval_s": 3, "timeout_s": 2}),
        ({"CHECK_INITIAL_STATUS": "passing"}, {"status": "passing"}),
        ({"CHECK_DEREGISTER_AFTER": "10m"}, {"deregister_after_s": 600}),
        ({"CHECK_HTTP": "/", "80_CHECK_TCP": "true"}, {"url": "", "tcp": "10.0.0.21:8080"}),
    ],
)
def test_checks(labels, expected):
    labels = {f"SERVICE_{key}": value for key, value in labels.items()}
    [found], _ = mapped(described(SERVICE_NAME="web", **labels))
    [check] = msgspec.to_builtins(found.checks)
    assert {key: check[key] for key in expected} == expected


def test_the_default_check_can_be_turned_off():
    assert mapped(described(SERVICE_NAME="web", SERVICE_CHECK_TCP="false"))[0][0].checks == ()


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("CHECK_HTTP", "@other/"),
        ("CHECK_HTTPS", "0.other/"),
        ("CHECK_HTTP", "/ HTTP/1.1\r\nHost: other"),
        ("CHECK_SCRIPT", "nc other"),
        ("CHECK_CMD", "nc other"),
        ("CHECK_INTERVAL", "other"),
        ("CHECK_INITIAL_STATUS", "other"),
        ("NAME", "Consul"),
        ("NAME", "other\nline"),
        ("ID", "other" * 100),
    ],
)
def test_a_mistake_names_no_value_and_leaves_other_ports_alone(key, value):
    config = {"Env": [f"SERVICE_80_{key}={value}"]}
    [found], [reason] = mapped(described(ports=TWO, config=config, SERVICE_NAME="web"))
    assert found.service.name == "web-443"
    assert reason.startswith(f"SERVICE_80_{key} ")
    assert "other" not in reason


@pytest.mark.parametrize(
    ("container", "expected"),
    [
        ({"ports": {"80/tcp": []}}, "SERVICE_NAME has no port"),
        ({"ports": {"80/tcp": [("127.0.0.1", 1), ("::1", 1)]}}, "only on 127.0.0.1 and ::1"),
        ({"ports": {"80/tcp": [("::", 1)]}}, "only on ::"),
        ({"ports": {"80/tcp": [("127.0.0.1", 8080)]}}, "publish it with -p 10.0.0.21:8080:80"),
        ({"ports": {f"{port}/udp": [("", port)] for port in range(1, 999)}}, "more than 64 ports"),
        ({f"SERVICE_{port}_NAME": "a" for port in range(1, 999)}, "more than 64 ports"),
        ({"SERVICE_CHECK_HTPP": "/"}, "SERVICE_CHECK_HTPP is not known"),
        ({"SERVICE_A.B": "c"}, "'a.b' must be"),
    ],
)
def test_other_mistakes(container, expected):
    found, [reason] = mapped(described(SERVICE_NAME="web", **container))
    assert found == []
    assert expected in reason


FIELDS = ("NAME", "80_NAME", "0_ID", "TAGS", "CHECK_HTTP", "CHECK_TTL", "a", "é")


@given(st.dictionaries(st.sampled_from([f"SERVICE_{each}" for each in FIELDS]), st.text()))
def test_the_agent_accepts_what_any_labels_give(labels):
    for found in mapped(described(**labels), registrator=True)[0]:
        assert all(
            not each.url or each.url.startswith("http://10.0.0.21:8080/") for each in found.checks
        )


@pytest.mark.parametrize(
    ("own", "stops", "others"),
    [
        ("", "15", "1"),
        ("SIGQUIT", "3", "10"),
        ("28", "28", "3"),
        ("SIGRTMIN+3", "37", ""),
        ("QUIT", "9", "1"),
    ],
)
def test_stop_signals(own, stops, others):
    container = msgspec.convert(described(config={"StopSignal": own}), Container)
    assert is_stop_signal(stops, container)
    assert not is_stop_signal(others, container)
