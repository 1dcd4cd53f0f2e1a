"""Configurations of proxies, as the registry's rows and entries make them."""

from typing import Any

import msgspec
import pytest

from raftreg import caches
from raftreg.core.commands import ConfigSet
from raftreg.errors import InvalidRequest
from raftreg.mesh.local_upstreams import parse_upstream
from raftreg.mesh.proxy_config import (
    ConfigRequest,
    Endpoint,
    ExposedPath,
    ProxyConfig,
    Wanted,
    inbound_table,
    outbound_table,
    read_config,
)
from raftreg.mesh.types import UPSTREAMS_MAX
from raftreg.model import ConfigEntry, Node, ServiceInstance
from raftreg.runtime.steps import at_once
from raftreg_agent.mesh.compile import Compiled, Compiler
from raftreg_agent.mesh.ignored_settings import ignored_restrictions, ignored_settings
from raftreg_agent.mesh.proxy_context import ProxyContext
from raftreg_agent.mesh.xds.session import with_ports
from tests.core.registry_rig import Registry

HERE = Node(name="here", address="10.0.0.9", datacenter="dc1", meta={"zone": "z9"})
API = "api.default.default.dc1"


class Mesh(Registry):
    """A registry, and the agent of a host that compiles from it."""

    def __init__(self) -> None:
        super().__init__()
        self.compiler = Compiler()
        self.configure("proxy-defaults", "global", Config={"protocol": "http"})

    def configure(self, kind: str, name: str, **body: Any) -> None:
        """Write a configuration entry."""
        assert self.run(ConfigSet(entry=ConfigEntry(kind=kind, name=name, body=body))) is True

    def compiled(
        self, *names: str, sidecar: ServiceInstance | None = None, **asked: Any
    ) -> Compiled:
        """Compile the configuration of a proxy of `shop`.

        Check that it equals one compiled without cached parts.
        """
        upstreams = tuple(Wanted(name=name) for name in names)
        request = ConfigRequest(**{"service": "shop", "upstreams": upstreams, **asked})
        state = self.state
        context = ProxyContext(state.catalog, state.config, HERE, "dc1", "t.consul")
        found = at_once(self.compiler.compile(context, request, sidecar))
        assert found.config == at_once(Compiler().compile(context, request, sidecar)).config
        config = read_config.decode(found.json())
        assert config == read_config.decode(msgspec.json.encode(found.config))
        at_once(outbound_table(config))
        inbound_table(config)
        return found

    def config(self, *names: str, **asked: Any) -> ProxyConfig:
        """Compile a configuration without errors."""
        found = self.compiled(*names, **asked)
        assert found.errors == {}
        return found.config

    def api(self, *names: str) -> tuple[Endpoint, ...]:
        """Return the endpoints of the service `api`."""
        return self.config(*(names or ("api",))).endpoints[API]


@pytest.fixture
def mesh() -> Mesh:
    """Return an empty registry whose services speak HTTP."""
    return Mesh()


def instance(number: int = 1, **fields: Any) -> ServiceInstance:
    """Return an instance of `api`."""
    return ServiceInstance(
        **{"node": f"n{number}", "id": f"api-{number}", "name": "api", "port": 80, **fields}
    )


def sidecar_of(row: ServiceInstance, **fields: Any) -> ServiceInstance:
    """Return the sidecar of an instance."""
    proxy = {"DestinationServiceName": row.name, "DestinationServiceID": row.id}
    return ServiceInstance(
        **{
            "node": row.node,
            "id": f"{row.id}-sidecar-proxy",
            "name": f"{row.name}-sidecar-proxy",
            "kind": "connect-proxy",
            "port": 21_000,
            "proxy": proxy,
            **fields,
        }
    )


# -- upstreams and settings ------------------------------------------------------------------------


def test_a_sidecar_calls_what_it_was_registered_for(mesh: Mesh) -> None:
    """Each upstream on its port; one service on two ports has two names, a query none."""
    given = [
        {"DestinationName": "api", "LocalBindPort": 9001},
        {"DestinationName": "api", "LocalBindPort": 9002, "Config": {"protocol": "tcp"}},
        {"DestinationName": "db", "LocalBindAddress": "127.0.0.2", "LocalBindPort": 9003},
        {"DestinationName": "q", "DestinationType": "prepared_query", "LocalBindPort": 9004},
        {"DestinationName": "far", "Datacenter": "dc2", "LocalBindPort": 9005},
    ]
    mesh.configure("service-defaults", "db", Protocol="tcp")
    mesh.host("n1", instance())
    shop = ServiceInstance(node="here", id="shop-1", name="shop", port=80)
    proxy = sidecar_of(shop)
    proxy.proxy["Upstreams"] = given
    config = mesh.config("api", "more", sidecar=proxy)
    found = {name: (up.address, up.port, up.protocol) for name, up in config.upstreams.items()}
    assert found == {
        "api": ("127.0.0.1", 9001, "http"),
        "api:9002": ("127.0.0.1", 9002, "tcp"),
        "db": ("127.0.0.2", 9003, "tcp"),
        "far": ("127.0.0.1", 9005, "http"),
        "more": ("127.0.0.1", 0, "http"),
    }
    assert config.endpoints["far.default.default.dc2"] == ()


def test_the_parts_of_a_former_release_end_with_it(mesh: Mesh) -> None:
    parts = []
    for release in range(80):
        rows = (instance(each, node="n1", meta={"version": f"v{release}"}) for each in range(100))
        mesh.host("n1", *rows)
        subsets = {f"v{release}": {"Filter": f"Service.Meta.version == v{release}"}}
        mesh.configure("service-resolver", "api", Subsets=subsets, DefaultSubset=f"v{release}")
        assert [len(each) for each in mesh.config("api").endpoints.values()] == [100]
        parts.append(len(mesh.compiler._shared))
    assert parts[-1] == parts[0] > 0
    for _ in range(2):
        list(caches.sweep())
    assert not mesh.compiler._shared


def test_a_registered_upstream_may_name_a_subset(mesh: Mesh) -> None:
    """A sidecar registers `--upstream v2.api:9191` under that name."""
    mesh.configure("service-resolver", "api", Subsets={"v2": {"Filter": "Service.Port == 82"}})
    proxy = sidecar_of(ServiceInstance(node="here", id="shop-1", name="shop", port=80))
    proxy.proxy["Upstreams"] = [{"DestinationName": "v2.api", "LocalBindPort": 9191}]
    found = mesh.config("v2.api", sidecar=proxy).upstreams["v2.api"]
    assert (found.port, list(found.chain["Targets"])) == (9191, [f"v2.{API}"])
    defined = mesh.config(sidecar=proxy).upstreams["v2.api"]
    assert [target["Service"] for target in defined.chain["Targets"].values()] == ["v2.api"]


@pytest.mark.parametrize(
    ("flags", "added"),
    [
        ("db:80 db:81 db:127.0.0.9:81", []),
        ("api:80 api:80", [("api", "127.0.0.1", 80)]),
        ("db:127.0.0.9:82 api:82", [("db", "127.0.0.9", 82), ("api", "127.0.0.1", 82)]),
        ("api:127.1.0.1:80 api:80", [("api", "127.1.0.1", 80), ("api", "127.0.0.1", 80)]),
    ],
)
def test_envoy_gets_each_port_of_its_flags_once(
    mesh: Mesh, flags: str, added: list[tuple[str, str, int]]
) -> None:
    """Also if another upstream has that port at another address."""
    proxy = sidecar_of(ServiceInstance(node="here", id="shop-1", name="shop", port=80))
    proxy.proxy["Upstreams"] = [
        {"DestinationName": "db", "LocalBindAddress": "127.0.0.9", "LocalBindPort": port}
        for port in (80, 81)
    ]
    config = with_ports(mesh.config("api", sidecar=proxy), map(parse_upstream, flags.split()))
    ports = [(key.split(":")[0], up.address, up.port) for key, up in config.upstreams.items()]
    registered = [("db", "127.0.0.9", 80), ("db", "127.0.0.9", 81)]
    assert sorted(each for each in ports if each[2]) == sorted(registered + added)


def test_a_caller_may_speak_http_with_a_service_of_bytes(mesh: Mesh) -> None:
    """A program knows what it speaks, whatever the defaults say."""
    mesh.configure("service-defaults", "api", Protocol="tcp")
    wanted = (Wanted(name="api", protocol="http"), Wanted(name="x", protocol="odd"))
    config = mesh.config(upstreams=wanted)
    assert config.upstreams["api"].chain["Protocol"] == "http"
    assert mesh.config("api").upstreams["api"].protocol == "tcp"
    assert config.upstreams["x"].protocol == "http"


def test_settings_are_those_of_all_of_the_service_and_of_the_caller(mesh: Mesh) -> None:
    """From the most general to the most special."""
    mesh.configure(
        "proxy-defaults",
        "global",
        Config={"protocol": "http"},
        Raftreg={"Budget": {"Ratio": 0.1}},
        AccessLogs={"Enabled": True},
    )
    mesh.configure("service-defaults", "api", Protocol="http", Raftreg={"Retry": {"RetriesMax": 1}})
    mesh.configure(
        "service-defaults",
        "shop",
        UpstreamConfig={
            "Defaults": {"Limits": {"MaxPendingRequests": 3}, "ConnectTimeoutMs": 1500},
            "Overrides": [
                {"Name": "api", "Limits": {"MaxConcurrentRequests": 2}, "ConnectTimeoutMs": 250},
                {"Name": "other", "Limits": {"MaxConcurrentRequests": 1}},
            ],
        },
    )
    config = mesh.config("api", "db")
    settings = at_once(outbound_table(config)).settings["api"]
    assert (settings.budget.ratio, settings.retry.retries_max) == (0.1, 1)
    assert (settings.bulkhead.queue_max, settings.bulkhead.concurrent_max) == (3, 2)
    targets = config.upstreams["api"].chain["Targets"], config.upstreams["db"].chain["Targets"]
    assert [each["ConnectTimeout"] for found in targets for each in found.values()] == [
        "250ms",
        "1.5s",
    ]
    assert config.access_log
    own = mesh.config("api", service="api").settings["api"]
    assert own.overrides == ()


def test_a_registration_has_the_last_word_on_its_upstreams(mesh: Mesh) -> None:
    """In Consul's form; what can't be read is told, and the rest holds."""
    overrides = [{"Name": "api", "Limits": {"MaxConcurrentRequests": 2, "MaxPendingRequests": 3}}]
    mesh.configure("service-defaults", "shop", UpstreamConfig={"Overrides": overrides})
    given = {
        "protocol": "http",
        "connect_timeout_ms": 250,
        "limits": {"max_concurrent_requests": 7},
        "passive_health_check": {"interval": "30s", "max_failures": 4},
    }
    proxy = sidecar_of(ServiceInstance(node="here", id="shop-1", name="shop", port=80))
    proxy.proxy["Upstreams"] = [
        {"DestinationName": "api", "LocalBindPort": 9001, "Config": given},
        {"DestinationName": "db", "LocalBindPort": 9002, "Config": {"limits": {"max": 1}}},
    ]
    found = mesh.compiled(sidecar=proxy)
    settings = at_once(outbound_table(found.config)).settings["api"]
    assert (settings.bulkhead.concurrent_max, settings.bulkhead.queue_max) == (7, 3)
    assert settings.outlier is not None
    assert (settings.outlier.interval_s, settings.outlier.consecutive_5xx) == (30.0, 4)
    (target,) = found.config.upstreams["api"].chain["Targets"].values()
    assert target["ConnectTimeout"] == "250ms"
    assert set(found.config.upstreams) == {"api", "db"}
    assert "Config.Limits" in found.errors["registered settings of db"]
    assert at_once(outbound_table(mesh.config("api"))).settings["api"].bulkhead.concurrent_max == 2


def test_what_calls_fall_back_to_comes_along(mesh: Mesh) -> None:
    """Names that callers never asked for, also those that their fallbacks have."""
    mesh.configure("service-resolver", "spare", Subsets={"v1": {}})
    steps = [{"Service": {"Service": "spare", "Subset": "v1"}}, {"Answer": {}}]
    mesh.configure(
        "service-defaults", "api", Protocol="http", Raftreg={"Fallback": {"Steps": steps}}
    )
    steps = [{"Service": {"Service": "api"}}, {"Service": {"Service": "last"}}]
    mesh.configure(
        "service-defaults", "spare", Protocol="http", Raftreg={"Fallback": {"Steps": steps}}
    )
    assert set(mesh.config("api").upstreams) == {"api", "v1.spare", "last"}


def test_one_bad_entry_takes_no_other_upstream_down(mesh: Mesh) -> None:
    """Entries of a restored snapshot may break rules that writes are held to."""
    table = mesh.state.config
    for entry in (
        ConfigEntry(kind="service-resolver", name="a", body={"Redirect": {"Service": "b"}}),
        ConfigEntry(kind="service-resolver", name="b", body={"Redirect": {"Service": "a"}}),
        ConfigEntry(
            kind="service-resolver",
            name="c",
            body={"DefaultSubset": "v1", "Subsets": {"v1": {"Filter": "=="}}},
        ),
        ConfigEntry(
            kind="service-router",
            name="d",
            body={"Routes": [{"Match": {"HTTP": {"PathRegex": "("}}}]},
        ),
        ConfigEntry(
            kind="service-defaults",
            name="e",
            body={"Protocol": "http", "Raftreg": {"Retry": {"PerTryTimeout": "soon"}}},
        ),
    ):
        table[entry.kind, entry.name] = entry
    found = mesh.compiled("a", "b", "c", "d", "e", "api")
    assert set(found.config.upstreams) == {"e", "api"}
    assert set(found.errors) == {"a", "b", "c", "d", "settings of e"}
    assert "circular" in found.errors["a"]


def test_upstreams_have_a_limit(mesh: Mesh) -> None:
    """A proxy that asks for more is refused."""
    with pytest.raises(InvalidRequest, match="at most 1024"):
        mesh.compiled(*(f"s{number}" for number in range(UPSTREAMS_MAX + 1)))


# -- the called side -------------------------------------------------------------------------------


def test_what_a_sidecar_lets_in(mesh: Mesh) -> None:
    """From its registration, the entries of its service and of all, and its instance."""
    row = instance(1, port=8080)
    mesh.host("n1", row)
    deny = {"Name": "*", "Action": "deny"}
    mesh.configure("service-intentions", "*", Sources=[deny])
    mesh.configure("service-intentions", "api", Sources=[{"Name": "shop", "Action": "allow"}])
    asked = {"service": "api", "sidecar": sidecar_of(row)}
    inbound = mesh.config(**asked).inbound
    assert inbound is not None
    assert (inbound.service, inbound.protocol) == ("api", "http")
    assert (inbound.address, inbound.port) == ("10.0.0.9", 21_000)
    assert (inbound.local_address, inbound.local_port) == ("127.0.0.1", 8080)
    assert [each.source for each in inbound.intentions] == ["shop", "*"]
    assert not inbound.plain
    mesh.configure("service-defaults", "api", Protocol="grpc", MutualTLSMode="permissive")
    mesh.host("n1", instance(1, port=8081))
    inbound = mesh.config(**asked).inbound
    assert inbound is not None
    assert (inbound.protocol, inbound.local_port, inbound.plain) == ("grpc", 8081, True)


def test_a_registration_may_say_more(mesh: Mesh) -> None:
    """Listen address, protocol, and address of the service."""
    row = instance()
    proxy = {
        "DestinationServiceName": "api",
        "LocalServiceAddress": "127.0.0.3",
        "LocalServicePort": 7000,
        "MutualTLSMode": "strict",
        "Config": {"bind_address": "0.0.0.0", "bind_port": 4000, "protocol": "TCP"},
    }
    mesh.configure("proxy-defaults", "global", MutualTLSMode="permissive")
    inbound = mesh.config(service="api", sidecar=sidecar_of(row, proxy=proxy)).inbound
    assert inbound is not None
    assert (inbound.address, inbound.port, inbound.protocol) == ("0.0.0.0", 4000, "tcp")
    assert (inbound.local_address, inbound.local_port) == ("127.0.0.3", 7000)
    assert not inbound.plain
    nowhere = {"DestinationServiceName": "api"}
    assert mesh.config(service="api", sidecar=sidecar_of(row, proxy=nowhere)).inbound is None
    path = {**nowhere, "LocalServiceSocketPath": "/run/api"}
    with pytest.raises(InvalidRequest, match="LocalServiceSocketPath"):
        mesh.compiled(service="api", sidecar=sidecar_of(row, proxy=path))


def test_limits_of_the_service_behind(mesh: Mesh) -> None:
    """The registration goes before the service's defaults, and these before all defaults."""
    row = instance(1, port=8080)
    shared = {"local_connect_timeout_ms": 1, "local_request_timeout_ms": 2, "protocol": "http"}
    mesh.configure("proxy-defaults", "global", Config=shared)
    mesh.configure("service-defaults", "api", LocalRequestTimeoutMs=30, MaxInboundConnections=4)
    given = {"max_inbound_connections": "5", "local_idle_timeout_ms": 0, "bind_port": 9}
    proxy = {"DestinationServiceName": "api", "LocalServicePort": 80, "Config": given}
    found = mesh.config(service="api", sidecar=sidecar_of(row, proxy=proxy)).inbound
    assert found is not None
    assert (found.connect_timeout_ms, found.request_timeout_ms) == (1, 30)
    assert (found.idle_timeout_ms, found.calls_max) == (0, 5)


def test_exposed_paths(mesh: Mesh) -> None:
    """Paths of the registration, or else of the defaults; invalid ones are left out."""
    row = instance(1, port=8080)
    paths = [
        {"Path": "/health", "ListenerPort": 21500},
        {"Path": "/live", "ListenerPort": 21500, "LocalPathPort": 9090, "Protocol": "http"},
        {"Path": "/grpc", "ListenerPort": 21501, "Protocol": "http2"},
        {"Path": "/nowhere"},
    ]
    proxy = {"DestinationServiceName": "api", "LocalServicePort": 80, "Expose": {"Paths": paths}}
    sidecar = sidecar_of(row, proxy=proxy)
    found = mesh.config(service="api", sidecar=sidecar).inbound
    assert found is not None
    assert found.exposed == (
        ExposedPath(path="/health", port=21500, local_port=80),
        ExposedPath(path="/live", port=21500, local_port=9090),
    )
    assert list(ignored_settings(sidecar, "dc1")) == [
        "Proxy.Expose.Paths[2].Protocol has no effect in raftreg: only http is exposed",
        "Proxy.Expose.Paths[3] needs ListenerPort and a Path that begins with /",
    ]
    mesh.configure("service-defaults", "api", Expose={"Paths": paths[:1]})
    plain = {"DestinationServiceName": "api", "LocalServicePort": 80}
    found = mesh.config(service="api", sidecar=sidecar_of(row, proxy=plain)).inbound
    assert found is not None
    assert [each.path for each in found.exposed] == ["/health"]


def test_settings_without_effect_are_named() -> None:
    """All that Consul takes in the registration of a sidecar, and no proxy here follows."""
    proxy = {
        "DestinationServiceName": "api",
        "Mode": "transparent",
        "MeshGateway": {"Mode": "local"},
        "Expose": {"Checks": True},
        "Config": {"protocol": "http", "envoy_extra_static_clusters_json": "{}"},
        "EnvoyExtensions": [{"Name": "x"}],
        "Upstreams": [
            {"DestinationName": "db", "Config": {"protocol": "tcp", "envoy_cluster_json": "{}"}},
            {"DestinationName": "q", "DestinationType": "prepared_query", "Datacenter": "dc2"},
            {"DestinationName": "s", "LocalBindSocketPath": "/run/s", "Datacenter": "dc1"},
        ],
    }
    found = ignored_settings(sidecar_of(instance(), proxy=proxy), "dc1")
    assert {each.split()[0].removeprefix("Proxy.") for each in found} == {
        "Config.envoy_extra_static_clusters_json",
        "Mode",
        "MeshGateway",
        "EnvoyExtensions",
        "Expose.Checks",
        "Upstreams[0].Config.envoy_cluster_json",
        "Upstreams[1].DestinationType",
        "Upstreams[1].Datacenter",
        "Upstreams[2].LocalBindSocketPath",
    }
    (problem,) = ignored_restrictions([instance(), sidecar_of(instance(), proxy=proxy)])
    assert (problem.code, problem.warning) == ("restriction_ignored", False)


# -- parts -----------------------------------------------------------------------------------------


def test_the_revision_names_the_content(mesh: Mesh) -> None:
    """Unrelated changes leave it the same, and another copy of the registry has the same one."""
    mesh.host("n1", instance())
    mesh.host("n2", instance(2))
    first = mesh.config("api")
    mesh.configure("service-defaults", "other", Protocol="tcp")
    mesh.host("n3", instance(3, name="other"))
    assert mesh.config("api").revision == first.revision
    mesh.host("n2", instance(2, port=81))
    assert mesh.config("api").revision != first.revision
    mesh.host("n2", instance(2))
    assert mesh.config("api").revision == first.revision
    twin = Mesh()
    twin.host("n2", instance(2))
    twin.host("n1", instance())
    assert twin.config("api").revision == first.revision
