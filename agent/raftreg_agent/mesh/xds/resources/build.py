"""Builds all resources of one proxy."""

import enum
from collections.abc import Mapping

import msgspec

from raftreg.mesh.proxy_config import ProxyConfig, exposed_at, inbound_table, outbound_table
from raftreg.mesh.upstream import MeshTable
from raftreg.runtime.steps import Steps
from raftreg_agent.mesh.xds.resources.cluster_specs import cluster_specs
from raftreg_agent.mesh.xds.resources.clusters import assignment, cluster, local_cluster
from raftreg_agent.mesh.xds.resources.faults import next_end_s
from raftreg_agent.mesh.xds.resources.listeners import (
    drained_for,
    exposed_listener,
    inbound_listener,
    outbound_listener,
)
from raftreg_agent.mesh.xds.resources.messages import INBOUND, Json, local
from raftreg_agent.mesh.xds.resources.outside import FileVersions, with_tls
from raftreg_agent.mesh.xds.resources.routes import inbound_routes, outbound_routes
from raftreg_agent.mesh.xds.resources.secrets import Certificates, secrets


class Kind(enum.Enum):
    """Kinds of resources, with the names of Envoy's types."""

    CLUSTER = "envoy.config.cluster.v3.Cluster"
    ENDPOINTS = "envoy.config.endpoint.v3.ClusterLoadAssignment"
    LISTENER = "envoy.config.listener.v3.Listener"
    ROUTES = "envoy.config.route.v3.RouteConfiguration"
    SECRET = "envoy.extensions.transport_sockets.tls.v3.Secret"


class Resources(msgspec.Struct, frozen=True, kw_only=True):
    """The resources of a proxy.

    Attributes:
        by_kind: Resources of each kind, by name.
        needs: Clusters that must exist before a resource is used, by kind and name.
        until_unix_s: Time at which the resources change by themselves, in seconds since the Unix
            epoch; None: never.
        pending: Clusters that have no instance to call while remote rows are not known yet.
    """

    by_kind: Mapping[Kind, Mapping[str, Json]]
    needs: Mapping[tuple[Kind, str], frozenset[str]] = {}
    until_unix_s: float | None = None
    pending: frozenset[str] = frozenset()

    def __repr__(self) -> str:
        """Return the number of resources, without secrets."""
        return f"Resources({ {kind.name: len(each) for kind, each in self.by_kind.items()} })"


def resources(
    config: ProxyConfig,
    certificates: Certificates | None,
    source: Json,
    unix_s: float,
    log_path: str = "",
    *,
    files: FileVersions | None = None,
    revoked: str = "",
) -> Steps[Resources]:
    """Build the resources of a proxy, an upstream in each step.

    Args:
        config: Configuration of the proxy.
        certificates: Certificates of its service; None if there are none yet.
        source: Source of resources for Envoy (`envoy.config.core.v3.ConfigSource`).
        unix_s: Seconds since the Unix epoch.
        log_path: File for the calls to services in a rollout; "": they are not logged.
        files: Versions of the files for the TLS of outside services.
        revoked: `Revocations.last`; a new value drains the connections of all callers.

    Raises:
        MeshConfigError: The configuration contradicts itself; the text names the place.
    """
    table = yield from outbound_table(config)
    builder = _Builder(config, source, log_path, files or {}, certified=certificates is not None)
    for name in sorted(config.upstreams):
        builder.add_upstream(name, table, unix_s)
        yield
    yield from builder.add_inbound(revoked)
    yield
    if certificates is not None:
        builder.by_kind[Kind.SECRET] |= secrets(certificates, config)
    ends = [
        end_s
        for settings in table.settings.values()
        if (end_s := next_end_s(settings.faults, unix_s)) is not None
    ]
    return Resources(
        by_kind=builder.by_kind,
        needs=builder.needs,
        until_unix_s=min(ends, default=None),
        pending=frozenset(builder.pending),
    )


class _Builder:
    """Collects the resources of a proxy, with the clusters that each needs."""

    def __init__(
        self,
        config: ProxyConfig,
        source: Json,
        log_path: str,
        files: FileVersions,
        *,
        certified: bool,
    ) -> None:
        self.by_kind: dict[Kind, dict[str, Json]] = {kind: {} for kind in Kind}
        self.needs: dict[tuple[Kind, str], frozenset[str]] = {}
        self.pending: set[str] = set()
        self._config = config
        self._source = source
        self._log_path = log_path
        self._files = files
        self._certified = certified

    def add_upstream(self, name: str, table: MeshTable, unix_s: float) -> None:
        """Add clusters, endpoints, routes and listener of an upstream. Port 0 has no listener."""
        config, body = self._config, self._config.upstreams[name]
        found = cluster_specs(name, config, table)
        needs = frozenset(spec.name for spec in found)
        for spec in found:
            made = cluster(spec, config, self._source, certified=self._certified)
            made, own = with_tls(made, spec, self._source, self._files)
            self._add(Kind.CLUSTER, made)
            self.by_kind[Kind.SECRET] |= {each["name"]: each for each in own}
            if made["type"] == "EDS":
                self.by_kind[Kind.ENDPOINTS][spec.name] = assignment(spec)
            if config.awaits_rows([target.id for target, _ in spec.instances]):
                self.pending.add(spec.name)
        if body.protocol != "tcp":
            logs = bool(self._log_path)
            routes = outbound_routes(name, config, table, found, unix_s, logs_versions=logs)
            self._add(Kind.ROUTES, routes, needs)
        if body.port:
            listener = outbound_listener(name, body, found, config, self._source, self._log_path)
            rules = table.upstreams[name].target_intentions.items()
            denied = ",".join(id_ for id_, each in rules if each.shut_out(config.service))
            self._add(Kind.LISTENER, drained_for(listener, denied), needs)

    def add_inbound(self, revoked: str) -> Steps[None]:
        """Add the resources of the proxy's own service and its exposed paths, if it has one."""
        config, inbound = self._config, self._config.inbound
        if inbound is None:
            return
        table = inbound_table(config)
        self._add(Kind.CLUSTER, local_cluster(inbound, table.settings[inbound.service]))
        needs = frozenset({INBOUND})
        if inbound.protocol != "tcp":
            self._add(Kind.ROUTES, (yield from inbound_routes(config, table)), needs)
        listener = yield from inbound_listener(inbound, config, table, self._source, self._log_path)
        self._add(Kind.LISTENER, drained_for(listener, revoked), needs)
        for each in inbound.exposed:
            settings = table.settings[exposed_at(each.port)]
            self._add(Kind.CLUSTER, local_cluster(inbound, settings, each))
        for port in {each.port for each in inbound.exposed} - {inbound.port}:
            needs = frozenset(local(each) for each in inbound.exposed if each.port == port)
            self._add(Kind.LISTENER, exposed_listener(inbound, port), needs)

    def _add(self, kind: Kind, resource: Json, needs: frozenset[str] = frozenset()) -> None:
        name = resource["name"]
        self.by_kind[kind][name] = resource
        self.needs[kind, name] = needs
