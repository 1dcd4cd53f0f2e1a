"""Configuration that an agent sends to a proxy, and the tables that the proxy makes of it. Pure.

An agent compiles it from the registry (entries, intentions, instances) for one sidecar or one
program with the client library. It is always complete, and identified by a revision. A proxy that
can't use it reports the error and keeps the last good one (ack and nack, as in Envoy's xDS
protocol: https://www.envoyproxy.io/docs/envoy/latest/api-docs/xds_protocol).
"""

import enum
from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from raftreg.core.config.entries.mesh_settings import By, TimeoutSettings
from raftreg.core.config.entries.routing import UpstreamConfig as UpstreamOverrides
from raftreg.core.config.entries.settings import adjusted
from raftreg.core.config.intentions import Intention
from raftreg.core.datacenters.directory import callers_by_domain
from raftreg.decoding import JsonDecoder
from raftreg.mesh.edge import EdgeListener
from raftreg.mesh.intention import CallerRules, Intentions
from raftreg.mesh.outside import Outside
from raftreg.mesh.route import CONNECT_S, compile_routes, direct_routes, exposed_routes
from raftreg.mesh.settings import ServiceSettings, for_customers
from raftreg.mesh.settings_reader import service_settings, with_upstream_config
from raftreg.mesh.types import Instance
from raftreg.mesh.upstream import MeshTable, UpstreamConfig
from raftreg.runtime.steps import Steps

ERROR_CHARS_MAX: Final = 1024
_EXPOSED: Final = "exposed:"
#: Greatest number of concurrent calls to a sidecar. Callers apply the limits of the settings.
INBOUND_MAX: Final = 10_000


class Wanted(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """An upstream that a proxy requests, in addition to those of its registration.

    Attributes:
        name: Service, or `subset.service`.
        protocol: Protocol of the caller; "": as in the service's defaults.
    """

    name: str
    protocol: str = ""


class ConfigRequest(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """Request of a proxy for its configuration, with the result of the last one.

    Attributes:
        service: Service whose calls the proxy sends: the source that upstreams see.
        proxy_id: Id of the sidecar's registration at this agent; "" for a program.
        instance: Name of the process, to distinguish two with the same service.
        upstreams: Upstreams in addition to those of the registration.
        revision: Present revision. The agent answers when there is another one. "": none yet.
        refused: Revision that the proxy could not use. The agent also waits for another one than
            this. "": none.
        error: Cause of the refusal.
        admin: Address of the proxy's admin port, "host:port"; "": none.
        datacenters: Whether the proxy can verify peers in other datacenters.
        source_peers: Whether the proxy applies the `peer` of intentions.
        edge: Whether the proxy is the edge of the `ingress-gateway` entry named like `service`.
    """

    service: str
    proxy_id: str = msgspec.field(default="", name="ProxyID")
    instance: str = ""
    upstreams: tuple[Wanted, ...] = ()
    revision: str = ""
    refused: str = ""
    error: str = ""
    admin: str = ""
    datacenters: bool = False
    source_peers: bool = False
    edge: bool = False


class Health(enum.Enum):
    """Health of an instance: the state of its worst check."""

    PASSING = "passing"
    WARNING = "warning"
    CRITICAL = "critical"


class Endpoint(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """An instance of a target.

    Attributes:
        key: `node/service id`; `@datacenter/node/service id` in another datacenter.
        address: IP address or host name; that of the instance's sidecar if `secure`.
        port: TCP port, in the same way.
        weight: Weight for its present health; 0: it gets no calls, not even in panic.
        zone: Zone of its host; "": unknown.
        health: Present health. Critical instances are called in panic only.
        secure: Whether it uses TLS: that of the mesh, unless its target has `Outside.tls`.
    """

    key: str
    address: str
    port: int
    weight: int = 1
    zone: str = ""
    health: Health = Health.PASSING
    secure: bool = False


class UpstreamBody(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """An upstream.

    Attributes:
        chain: Compiled discovery chain, as in the response of `/v1/discovery-chain`.
        address, port: Address where the proxy listens for calls to it; port 0: no listener, it is
            called by its name.
        protocol: Protocol on that port; "tcp": connections are passed on without reading them.
    """

    chain: Mapping[str, Any]
    address: str = "127.0.0.1"
    port: int = 0
    protocol: str = "http"


class SettingsBody(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """Settings of calls to a service, from the most general to the most specific.

    Attributes:
        blocks: `Raftreg` blocks of proxy-defaults and of the service's defaults.
        overrides: `UpstreamConfig` of the calling service: its defaults, those for this upstream,
            and those of its sidecar's registration.
    """

    blocks: tuple[Mapping[str, Any], ...] = ()
    overrides: tuple[UpstreamOverrides, ...] = ()


class ExposedPath(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """A path of the service that can be called without TLS, for health checks.

    Attributes:
        path: The whole path, without a query.
        port: Port where the sidecar listens for it.
        local_port: Port of the service.
    """

    path: str
    port: int
    local_port: int


class InboundBody(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """Calls to the service behind a sidecar.

    Attributes:
        service: Name of the service.
        protocol: Its protocol; "tcp": connections are passed on without reading them.
        address, port: Address where the sidecar listens for other proxies.
        local_address, local_port: Address where the service itself listens.
        intentions: Intentions that cover calls to it. The first that covers a caller decides.
            Their `peer` for this datacenter is `local`.
        default_allow: Whether calls are allowed if no intention covers the caller.
        needs_token: Whether the service requires tokens. They can't be checked, so all calls are
            denied.
        plain: Whether callers without TLS are accepted, without an identity (Consul's permissive
            mode).
        connect_timeout_ms: Time limit of a connection to the service; 0: the default.
        request_timeout_ms: Time limit of a request to the service; 0: no limit; None: that of the
            caller's sidecar, which knows the route.
        idle_timeout_ms: Time limit without any data, in the same way.
        calls_max: Greatest number of concurrent requests to the service; 0: the default.
        exposed: Paths that can be called without TLS, on ports of their own.
        withdrawn: Whether the instance is deregistered or in maintenance.
        edges: Folded names of the local callers that are edges.
    """

    service: str
    protocol: str
    address: str
    port: int
    local_address: str
    local_port: int
    intentions: tuple[Intention, ...] = ()
    default_allow: bool = True
    needs_token: bool = False
    plain: bool = False
    connect_timeout_ms: int = 0
    request_timeout_ms: int | None = None
    idle_timeout_ms: int | None = None
    calls_max: int = 0
    exposed: tuple[ExposedPath, ...] = ()
    withdrawn: bool = False
    edges: tuple[str, ...] = ()


class PeerBody(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """Another datacenter that a proxy calls, or that may call it.

    Attributes:
        trust_domain, setting: Trust domain and datacenter in the SPIFFE ids of its services.
        trusted: Certificates in PEM format that verify only identities of that trust domain.
        may_call: Whether its services may call the proxy's service, as far as intentions allow.
    """

    trust_domain: str
    setting: str
    trusted: str
    may_call: bool = False

    def lacks_root_of(self, before: PeerBody) -> bool:
        """Return whether a root may have left. Each change signs all certificates again."""
        has_grown = self.trusted.count("-----BEGIN") > before.trusted.count("-----BEGIN")
        return self.trusted != before.trusted and not has_grown


def caller_datacenters(trust_domain: str, peers: Mapping[str, PeerBody]) -> dict[str, str]:
    """Return the datacenters that may call, this one included, by their trust domains."""
    granted = {name: peer.trust_domain for name, peer in peers.items() if peer.may_call}
    return callers_by_domain(trust_domain, granted)


class ProxyConfig(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """Complete configuration of a proxy.

    Attributes:
        revision: Identifies the content. It is the same at every agent.
        service: Service whose calls the proxy sends.
        datacenter: Datacenter of the proxy.
        trust_domain: Trust domain of the identities in the mesh.
        zone: Zone of the proxy; "": unknown.
        upstreams: Upstreams by the name that callers use.
        settings: Settings of calls, by service.
        endpoints: Instances by target id.
        inbound: Calls to the own service; None for a program without a sidecar.
        access_log: Whether each call is logged.
        access_log_to: "stdout", "stderr", or the path of a file.
        peers: Other datacenters by name.
        down: Names of those that are down.
        pending: Ids of remote targets whose instances the agent does not know yet. A proxy keeps
            the endpoints that it has for them.
        strict: Ids of the targets whose `MutualTLSMode` is strict, for the texts of errors.
        refusals: By target id, the reason why it takes no calls. It has no endpoints.
        outside: Targets that are outside services, by id.
        plaintext: By target id, the intentions that the proxy applies itself, as the target has
            instances without TLS.
        edge: Listeners of an edge; None for other proxies.
    """

    revision: str
    service: str
    datacenter: str
    trust_domain: str = ""
    zone: str = ""
    upstreams: Mapping[str, UpstreamBody] = {}
    settings: Mapping[str, SettingsBody] = {}
    endpoints: Mapping[str, tuple[Endpoint, ...]] = {}
    inbound: InboundBody | None = None
    access_log: bool = False
    access_log_to: str = "stdout"
    peers: Mapping[str, PeerBody] = {}
    down: tuple[str, ...] = ()
    pending: tuple[str, ...] = ()
    strict: tuple[str, ...] = ()
    refusals: Mapping[str, str] = {}
    outside: Mapping[str, Outside] = {}
    plaintext: Mapping[str, CallerRules] = {}
    edge: tuple[EdgeListener, ...] | None = None

    @property
    def callers(self) -> list[PeerBody]:
        """The other datacenters that may call the proxy's service."""
        return [peer for peer in self.peers.values() if peer.may_call]

    def awaits_rows(self, targets: Collection[str]) -> bool:
        """Return whether targets have no instance to call, while one of them is `pending`."""
        callable_ = (each.weight for id_ in targets for each in self.endpoints.get(id_, ()))
        return any(id_ in targets for id_ in self.pending) and not any(callable_)


read_config: Final[JsonDecoder[ProxyConfig]] = JsonDecoder(ProxyConfig)
read_request: Final[JsonDecoder[ConfigRequest]] = JsonDecoder(ConfigRequest)


# -- outbound calls --------------------------------------------------------------------------------


def outbound_table(config: ProxyConfig) -> Steps[MeshTable]:
    """Return the table for calls to other services, a service in each step.

    Raises:
        MeshConfigError: The configuration is invalid; the text names the place.
    """
    secured = _with_sidecars(config)
    settings, upstreams, customer_limits = {}, {}, {}
    for name in config.settings:
        found = _settings(config, name)
        if config.edge is not None:
            found = for_customers(found)
            if found.rate_limit and found.rate_limit.by is By.ADDRESS:
                customer_limits[name] = found.rate_limit
        # The sidecar of a service counts the calls of all sources.
        settings[name] = (
            msgspec.structs.replace(found, rate_limit=None) if name in secured else found
        )
        yield
    for name, each in config.upstreams.items():
        sticky = _of(settings, each.chain.get("ServiceName", name)).sticky
        routes = compile_routes(
            each.chain,
            sticky=sticky,
            datacenter=config.datacenter,
            down=config.down,
            strict=config.strict,
            refusals=config.refusals,
            outside=config.outside,
            plaintext=config.plaintext,
        )
        intentions = {
            id_: target.rules.access() for id_, target in routes.targets.items() if target.rules
        }
        upstreams[name] = UpstreamConfig(routes=routes, target_intentions=intentions)
        yield
    return MeshTable(
        upstreams=upstreams,
        settings=settings,
        zone=config.zone,
        revision=config.revision,
        at_edge=config.edge is not None,
        customer_limits=customer_limits,
    )


def _of(settings: Mapping[str, ServiceSettings], name: str) -> ServiceSettings:
    return settings.get(name, ServiceSettings())


def _settings(config: ProxyConfig, service: str) -> ServiceSettings:
    """Return the settings of a service for its callers."""
    body = config.settings[service]
    found = service_settings(*body.blocks)
    for overrides in body.overrides:
        found = with_upstream_config(found, overrides)
    return found


def _with_sidecars(config: ProxyConfig) -> set[str]:
    """Return the services of which some local instance has a sidecar, in any subset."""
    secure = {id_ for id_, rows in config.endpoints.items() if any(each.secure for each in rows)}
    return {
        target.get("Service", "")
        for upstream in config.upstreams.values()
        for id_, target in upstream.chain.get("Targets", {}).items()
        if id_ in secure and id_ not in config.outside
        if target.get("Datacenter") not in config.peers
    }


# -- inbound calls ---------------------------------------------------------------------------------


def inbound_table(config: ProxyConfig) -> MeshTable:
    """Return the table for calls to the own service, with intentions and rate limits.

    There are no retries and breakers here. Callers have them, and two layers of retries would
    multiply.

    Raises:
        MeshConfigError: The configuration is invalid; the text names the place.
    """
    inbound = config.inbound
    if inbound is None:
        return MeshTable(revision=config.revision)
    upstream = UpstreamConfig(
        routes=direct_routes(
            inbound.service,
            protocol=inbound.protocol,
            connect_timeout_s=inbound.connect_timeout_ms / 1000 or CONNECT_S,
        ),
        intentions=Intentions(
            inbound.intentions,
            default_allow=inbound.default_allow,
            needs_token=inbound.needs_token,
        ),
        peer_timeouts=_timeouts(inbound, TimeoutSettings(request_s=0.0, idle_s=0.0)),
    )
    body = config.settings.get(inbound.service, SettingsBody())
    own = service_settings(*body.blocks)
    timeouts = _timeouts(inbound, msgspec.structs.replace(own.timeouts, per_try_s=0.0))
    settings = msgspec.structs.replace(
        ServiceSettings(),
        breaker=None,
        outlier=None,
        learn=None,
        bulkhead=msgspec.structs.replace(
            own.bulkhead,
            concurrent_max=min(inbound.calls_max or INBOUND_MAX, INBOUND_MAX),
            adaptive=None,
        ),
        limits_streams=bool(inbound.calls_max),
        retry=msgspec.structs.replace(own.retry, retries_max=0, per_try_timeout_s=None),
        timeouts=timeouts,
        tcp_idle_s=own.tcp_idle_s if inbound.idle_timeout_ms is None else timeouts.idle_s,
        rate_limit=own.rate_limit,
    )
    exposed = {
        exposed_at(port): UpstreamConfig(
            routes=exposed_routes(
                exposed_at(port),
                {
                    each.path: _local(each.local_port)
                    for each in inbound.exposed
                    if each.port == port
                },
            )
        )
        for port in {each.port for each in inbound.exposed}
    }
    return MeshTable(
        upstreams={**exposed, inbound.service: upstream},
        settings={
            inbound.service: settings,
            **dict.fromkeys(exposed, msgspec.structs.replace(settings, rate_limit=None)),
        },
        revision=config.revision,
        edges=frozenset(inbound.edges),
    )


def _timeouts(inbound: InboundBody, others: TimeoutSettings) -> TimeoutSettings:
    """Return `others` with the time limits of the sidecar's registration, where it has them."""
    limits_ms = {"request_s": inbound.request_timeout_ms, "idle_s": inbound.idle_timeout_ms}
    return adjusted(others, **{name: ms / 1000 for name, ms in limits_ms.items() if ms is not None})


def local_instances(inbound: InboundBody) -> dict[str, Instance]:
    """Return the service behind the sidecar as the instance of each target of `inbound_table`."""
    ports = {_local(each.local_port): each.local_port for each in inbound.exposed}
    ports[inbound.service] = inbound.local_port
    return {
        target: Instance(key=f"local/{target}", address=inbound.local_address, port=port)
        for target, port in ports.items()
    }


def exposed_at(port: int) -> str:
    """Return the name of the upstream for the exposed paths of a port."""
    return f"{_EXPOSED}{port}"


def is_exposed(upstream: str) -> bool:
    """Return whether an upstream is for exposed paths (`exposed_at`)."""
    return upstream.startswith(_EXPOSED)


def _local(port: int) -> str:
    """Return the id of the target for exposed paths that the service serves on a port."""
    return f"local:{port}"
