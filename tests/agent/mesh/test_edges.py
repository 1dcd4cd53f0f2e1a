"""Configuration of an edge, and of the sidecars that it calls."""

import pytest

from raftreg.core.commands import Register
from raftreg.mesh.edge import EdgeListener, listeners_of, port_owners
from raftreg.mesh.types import UPSTREAMS_MAX
from raftreg.model import ServiceInstance
from tests.agent.mesh.test_compile import HERE, Mesh

SITES = [
    {"Name": "web", "Hosts": ["Shop.Example.com.", "old.example.com:8080"]},
    {"Name": "blog", "Hosts": ["*.example.com", "shop.example.com"]},
    {"Name": "docs", "Hosts": ["*.docs.example.com"]},
    {"Name": "api"},
    {"Name": "*"},
]


def listener(*services, **fields):
    return {"Port": 8480, "Protocol": "http", "Services": list(services), **fields}


@pytest.mark.parametrize(
    ("host", "service", "is_exact"),
    [
        ("shop.example.com", "web", True),
        ("SHOP.example.com.:443", "web", True),
        ("old.example.com", "web", True),
        ("a.b.example.com", "blog", False),
        ("v1.docs.example.com", "docs", False),
        ("*.example.com", "blog", False),
        ("api.ingress.consul:8480", "api", False),
        ("example.com", "", False),
        ("shopexample.com", "", False),
        ("db.ingress.consul", "", False),
        ("web", "", False),
        ("", "", False),
    ],
)
def test_a_host_leads_only_to_a_service_that_is_listed_by_name(host, service, is_exact):
    (found,) = listeners_of({"Listeners": [listener(*SITES)]})
    assert (found.service(host), found.names(host)) == (service, is_exact)


@pytest.mark.parametrize(
    ("entry", "opens"),
    [
        ({"TLS": {"Enabled": False}, "Listeners": [listener(SITES[0])]}, True),
        ({"TLS": {"Enabled": True}, "Listeners": [listener(SITES[0])]}, False),
        ({"Listeners": [listener(SITES[0], TLS={"SDS": {"CertResource": "a"}})]}, False),
        ({"Listeners": [listener(SITES[0], Protocol="grpc")]}, False),
    ],
)
def test_a_listener_with_tls_or_http2_stays_closed(entry, opens):
    assert bool(listeners_of(entry)) is opens


def test_only_an_edge_gets_listeners():
    mesh = Mesh()
    assert mesh.config(service="edge", edge=True).edge == ()
    mesh.configure("service-defaults", "db", Protocol="tcp")
    tcp = {"Port": 5432, "Services": [{"Name": "db"}]}
    mesh.configure("ingress-gateway", "edge", Listeners=[listener(SITES[2]), tcp])
    config = mesh.config(service="edge", edge=True)
    assert config.edge == (
        EdgeListener(port=8480, hosts={"*.docs.example.com": "docs"}),
        EdgeListener(port=5432, tcp=True, hosts={"*": "db"}),
    )
    assert {name: each.port for name, each in config.upstreams.items()} == {"docs": 0, "db": 0}
    sidecar = mesh.config(service="edge")
    assert (sidecar.edge, sidecar.upstreams) == (None, {})


def test_each_port_of_a_local_registration_belongs_to_its_service():
    proxy = {
        "DestinationServiceName": "api",
        "LocalServicePort": 3,
        "Upstreams": [{"DestinationName": "pay", "LocalBindPort": 4}],
        "Config": {"bind_port": 5},
        "Expose": {"Paths": [{"Path": "/", "ListenerPort": 6, "LocalPathPort": 7}]},
    }
    rows = (
        ServiceInstance(node="here", id="db", name="db", port=1),
        ServiceInstance(node="here", id="s", name="s", port=2, kind="connect-proxy", proxy=proxy),
        ServiceInstance(node="here", id="edge", name="edge", port=8, kind="ingress-gateway"),
    )
    assert port_owners(rows) == {1: "db", **dict.fromkeys(range(2, 8), "api")}


def test_too_many_services_leave_the_first_ones_online():
    mesh, names = Mesh(), [f"s{number}" for number in range(UPSTREAMS_MAX + 2)]
    mesh.configure("ingress-gateway", "edge", Listeners=[listener(*({"Name": n} for n in names))])
    compiled = mesh.compiled(service="edge", edge=True)
    assert list(compiled.config.upstreams) == names[:-2]
    assert list(compiled.errors) == [names[-2]]


def test_a_caller_is_an_edge_only_with_an_entry_and_a_registration():
    proxy = {"DestinationServiceName": "web", "LocalServicePort": 80}
    sidecar = ServiceInstance(node="here", id="s", name="s", kind="connect-proxy", proxy=proxy)
    mesh = Mesh()
    for name, kind in (("Edge", "ingress-gateway"), ("old", ""), ("stray", "ingress-gateway")):
        row = ServiceInstance(node="here", id=name, name=name, kind=kind)
        mesh.run(Register(node=HERE, service=row))
    for name in ("Edge", "old", "unused"):
        mesh.configure("ingress-gateway", name, Listeners=[listener(SITES[0])])
    assert mesh.config(service="web", sidecar=sidecar).inbound.edges == ("edge",)
