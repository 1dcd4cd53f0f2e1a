"""Compiles the configuration of a proxy from the registry. Pure.

A configuration has parts (upstreams, settings, endpoints) that the proxies of a host share. A part
is compiled once, and again only when its source changes. If the configuration entries of an
upstream are invalid, only that upstream is missing. `targets` finds the endpoints.
"""

from collections.abc import Hashable, Iterable, Mapping
from typing import Any, Final, cast
from weakref import WeakValueDictionary

import msgspec

from raftreg.caches import BY_CATALOG, KIB, MIB, Cache
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic, fold
from raftreg.core.config.chain_graph import Chain, ChainError, ChainTarget
from raftreg.core.config.entries import INGRESS_GATEWAY, OF_THE_MESH, PROXY_DEFAULTS
from raftreg.core.config.entries.routing import AccessLogs, UpstreamConfig
from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.intentions import without_peers
from raftreg.core.config.outside_services import diversions, listed_services
from raftreg.core.datacenters.directory import directory_of
from raftreg.errors import InvalidRequest
from raftreg.mesh import outside
from raftreg.mesh.edge import EdgeListener, listeners_of, port_owners
from raftreg.mesh.proxy_config import (
    ConfigRequest,
    InboundBody,
    ProxyConfig,
    SettingsBody,
    UpstreamBody,
)
from raftreg.mesh.reach.endpoints import (
    is_withdrawn,
    topics_endpoints,
    zone_of,
)
from raftreg.mesh.reach.upstreams import (
    Upstream,
    chain_of,
    fallbacks,
    overrides_of,
    proxy_protocol,
    registered_settings,
    registered_upstreams,
    settings_blocks,
    upstream_named,
    without_datacenter,
)
from raftreg.mesh.route import compile_routes
from raftreg.mesh.settings_reader import service_settings, with_upstream_config
from raftreg.mesh.types import UPSTREAMS_MAX
from raftreg.model import ServiceInstance
from raftreg.runtime.steps import Steps
from raftreg_agent.mesh.inbound import inbound_of
from raftreg_agent.mesh.parts import Made, Part, UsedParts, digest_of, encode, part_of
from raftreg_agent.mesh.proxy_context import ProxyContext
from raftreg_agent.mesh.standby import with_standby
from raftreg_agent.mesh.targets import Targets

TOPICS_CONFIG: Final[tuple[Topic, ...]] = tuple(("config", kind) for kind in OF_THE_MESH)
_NOTHING: Final = SettingsBody()


class Compiled(msgspec.Struct, frozen=True):
    """A compiled configuration.

    Attributes:
        config: The configuration.
        topics: Topics of all changes that may affect it.
        errors: Reasons why parts are missing, by the name of an upstream, `settings of SERVICE` or
            `registered settings of SERVICE`.
        pieces: Fields of the configuration that are encoded as JSON already.
        parts: Keeps its parts for the next compilation.
    """

    config: ProxyConfig
    topics: tuple[Topic, ...]
    errors: Mapping[str, str]
    pieces: Mapping[str, Any]
    parts: UsedParts

    def json(self) -> bytes:
        """Encode the configuration as JSON."""
        return encode(msgspec.structs.replace(self.config, **self.pieces))


class Compiler:
    """Compiles the configurations of all proxies on a host."""

    def __init__(self) -> None:
        self._shared: WeakValueDictionary[Hashable, Made] = WeakValueDictionary()
        #: Keeps the parts of each proxy's last configuration between its requests.
        self._last: Cache[int, UsedParts] = Cache(
            "proxy_parts", BY_CATALOG.limit(512 * KIB, 64 * MIB)
        )
        self._source: tuple[Catalog, ConfigTable] | None = None

    def compile(
        self, context: ProxyContext, request: ConfigRequest, sidecar: ServiceInstance | None
    ) -> Steps[Compiled]:
        """Compile the configuration of a proxy.

        The endpoints of each target are those of one moment. If the configuration entries change
        between two steps, the result may have parts of both versions.

        Args:
            context: The registry and the host.
            request: Request of the proxy.
            sidecar: Registration of the proxy; None for a program without one.

        Raises:
            InvalidRequest: The proxy has too many upstreams, or its registration is not supported.
        """
        before = self._source
        if before is None or before[0] is not context.catalog or before[1] is not context.entries:
            # The parts are valid for indexes of one copy of the registry. This is another one.
            self._shared, self._source = WeakValueDictionary(), (context.catalog, context.entries)
            self._last.clear()
        parts = UsedParts(self._shared)
        compiled = yield from _Compilation(parts, context, request, sidecar).run()
        proxy = hash((request.service, request.proxy_id or request.instance))  # of any length
        self._last.put(proxy, parts, parts.size_bytes())
        return compiled


class _Compilation:
    """Compilation of one configuration; see `Compiler.compile`."""

    def __init__(
        self,
        parts: UsedParts,
        context: ProxyContext,
        request: ConfigRequest,
        sidecar: ServiceInstance | None,
    ) -> None:
        self._parts = parts
        self._context = context
        self._request = request
        self._requested = {each.name for each in request.upstreams}
        self._sidecar = sidecar
        written = context.entries
        self._listed = parts.get("listed", written.writes, lambda: listed_services(written))
        diverted = parts.get("diverted", written.writes, lambda: diversions(written))
        leaking = outside.leaking(diverted, self._needs_tls)
        self._stamp = (written.writes, context.datacenter, context.trust_domain, leaking)
        self._entries = written
        if leaking:
            self._entries = parts.get(
                "entries", self._stamp, lambda: outside.without_routing(written, leaking)
            )
        self._upstreams: dict[str, Part[UpstreamBody]] = {}
        self._settings: dict[str, Part[SettingsBody]] = {}
        self._services: dict[str, None] = {}
        self._errors: dict[str, str] = {}
        self._registered: dict[str, UpstreamConfig] = {}
        self._directory = parts.get("directory", self._stamp, lambda: directory_of(self._entries))
        self._targets = Targets(
            parts, context, request, self._entries, self._stamp, self._listed, self._directory
        )

    def run(self) -> Steps[Compiled]:
        """Compile all parts. Equal content has the same revision at every agent."""
        context, sidecar, targets = self._context, self._sidecar, self._targets
        for service, given in () if sidecar is None else registered_settings(sidecar):
            if isinstance(given, str):
                self._errors[f"registered settings of {service}"] = given
            else:
                self._registered[service] = given
        registered = () if sidecar is None else registered_upstreams(sidecar)
        yield from self._add_all(map(self._with_subset, registered))
        yield from self._add_all(
            self._named(each.name, each.protocol) for each in self._request.upstreams
        )
        edge = self._edge()
        served = {name: None for listener in edge or () for name in listener.hosts.values()}
        yield from self._add_all(Upstream(key=name, service=name) for name in served)
        yield from targets.guard_plaintext(
            [cast("Chain", body.value.chain) for body in self._upstreams.values()]
        )
        inbound = self._inbound(self._edges())
        if inbound is not None:
            self._add_settings(inbound.value.service)
        own_logs = None if sidecar is None else sidecar.proxy.get("AccessLogs")
        access_logs: AccessLogs = own_logs or self._entries.proxy_defaults().get("AccessLogs", {})
        parts: dict[str, Mapping[str, Part[Any]]] = {
            "upstreams": self._upstreams,
            "settings": {n: part for n, part in self._settings.items() if part.value != _NOTHING},
            "endpoints": targets.endpoints,
        }
        config = ProxyConfig(
            revision="",
            service=self._request.service,
            datacenter=context.datacenter,
            trust_domain=context.trust_domain,
            zone=zone_of(sidecar, context.node),
            inbound=None if inbound is None else inbound.value,
            access_log=access_logs.get("Enabled", False),
            access_log_to=_log_target(access_logs),
            peers=targets.peer_bodies(is_sidecar=sidecar is not None),
            down=tuple(sorted(name for name, is_down in targets.called.items() if is_down)),
            pending=tuple(sorted(targets.pending)),
            strict=tuple(sorted(targets.strict)),
            refusals=targets.refusals,
            outside=targets.outside,
            plaintext=targets.plaintext,
            edge=edge,
            **{
                field: {key: part.value for key, part in own.items()}
                for field, own in parts.items()
            },
        )
        digests: dict[str, Any] = {
            field: {key: part.digest for key, part in own.items()} for field, own in parts.items()
        }
        pieces: dict[str, Any] = {
            field: {key: part.json for key, part in own.items()} for field, own in parts.items()
        }
        if inbound is not None:
            digests["inbound"], pieces["inbound"] = inbound.digest, inbound.json
        revision = digest_of(encode(msgspec.structs.replace(config, **digests)))
        topics = [topic for service in self._services for topic in topics_endpoints(service)]
        if sidecar is not None:  # its instance may be registered later, change, or be withdrawn
            topics += [("node", fold(sidecar.node)), ("node-checks", fold(sidecar.node))]
        if edge:
            topics.append(("node", fold(context.node.name)))
        return Compiled(
            msgspec.structs.replace(config, revision=revision),
            (*TOPICS_CONFIG, *topics),
            self._errors,
            pieces,
            self._parts,
        )

    # -- upstreams -----------------------------------------------------------------------------

    def _add_all(self, upstreams: Iterable[Upstream]) -> Steps[None]:
        """Add upstreams and their fallbacks.

        Record an error for each one that can't be compiled.
        """
        todo = list(upstreams)
        for each in todo:
            if each.key in self._upstreams or each.key in self._errors:
                continue
            if len(self._upstreams) + len(self._errors) >= UPSTREAMS_MAX:
                too_many = f"a proxy has at most {UPSTREAMS_MAX} upstreams"
                if not self._request.edge:
                    raise InvalidRequest(too_many)
                self._errors[each.key] = too_many  # the other sites stay online
                return
            try:
                yield from self._add(each)
            except (ChainError, InvalidRequest, MeshConfigError) as error:
                self._errors[each.key] = str(error)
            else:
                names = fallbacks(self._settings[each.service].value.blocks)
                todo += map(self._named, names)
            yield

    def _add(self, upstream: Upstream) -> Steps[None]:
        """Add an upstream with the settings and endpoints of all its targets.

        Raises:
            ChainError, InvalidRequest, MeshConfigError: Its configuration entries are invalid.
        """
        upstream = upstream.with_overrides(self._overrides(upstream.service))
        entries = self._entries_of(upstream.service)
        key = (upstream, entries is self._entries)
        body = self._parts.get(key, self._stamp, lambda: part_of(self._body(upstream, entries)))
        body = self._with_standby(body)
        targets: Mapping[str, ChainTarget] = body.value.chain["Targets"]
        endpoints = {}
        for id_, target in targets.items():
            self._add_settings(target["Service"])
            blocks = self._settings[target["Service"]].value.blocks
            endpoints[id_] = yield from self._targets.endpoints_of(target, blocks)
        self._upstreams[upstream.key] = body
        self._targets.endpoints |= endpoints
        for service in (upstream.service, *(target["Service"] for target in targets.values())):
            self._add_settings(service)
            self._services[service] = None

    def _entries_of(self, service: str) -> ConfigTable:
        """Return the entries for a service: only the defaults of all proxies if it is hidden."""
        if self._context.shows(service):
            return self._entries
        return ConfigTable(self._entries.of_kind(PROXY_DEFAULTS))

    def _named(self, name: str, protocol: str = "") -> Upstream:
        """Return the upstream for a name: `api`, `v2.api`, or either with `.service.east`."""
        service, datacenter = without_datacenter(name, self._directory, self._context.datacenter)
        if datacenter:
            found = self._named(service, protocol)
            return msgspec.structs.replace(found, key=name, datacenter=datacenter)
        entries = self._entries_of(name.partition(".")[2]) if "." in name else self._entries
        return upstream_named(name, entries, protocol=protocol.lower())

    def _with_subset(self, upstream: Upstream) -> Upstream:
        """Return a registered upstream with the subset that its name may have, as in `v2.api`.

        That applies only to names that the proxy also requests, as it does those of `--upstream`.
        In a service's definition, the whole name is that of a service.
        """
        if upstream.service not in self._requested:
            return upstream
        named = self._named(upstream.service)
        return msgspec.structs.replace(
            upstream,
            service=named.service,
            subset=named.subset,
            datacenter=upstream.datacenter or named.datacenter,
        )

    def _body(self, upstream: Upstream, entries: ConfigTable) -> UpstreamBody:
        """Compile an upstream. Upstreams that differ only in their listener share the chain."""
        context, without_listener = self._context, upstream.without_listener()

        def chain() -> Any:
            found = chain_of(
                without_listener,
                entries,
                datacenter=context.datacenter,
                trust_domain=context.trust_domain,
                directory=self._directory,
            )
            compile_routes(found)  # raises an error for a chain that proxies would refuse
            return found

        found = self._parts.get(
            ("chain", without_listener, entries is self._entries), self._stamp, chain
        )
        return UpstreamBody(
            chain=found,
            address=upstream.address,
            port=upstream.port,
            protocol=proxy_protocol(found["Protocol"]),
        )

    def _with_standby(self, body: Part[UpstreamBody]) -> Part[UpstreamBody]:
        """Return an upstream with the standby targets of other datacenters."""
        chain = cast("Chain", body.value.chain)
        rows_of = self._targets.remote_rows
        found = ((id_, rows_of(target)) for id_, target in chain["Targets"].items())
        serving = {id_: rows.terms.serving for id_, rows in found if rows and rows.terms.serving}
        if not serving:
            return body
        return self._parts.get(
            ("standby", body.digest),
            serving,
            lambda: part_of(
                msgspec.structs.replace(body.value, chain=with_standby(chain, serving))
            ),
        )

    # -- edges and outside services ------------------------------------------------------------

    def _edge(self) -> tuple[EdgeListener, ...] | None:
        """Return the listeners of the proxy; None if it is no edge."""
        if not self._request.edge:
            return None
        entry = self._entries.body(INGRESS_GATEWAY, self._request.service)
        owners = {
            port: service if self._context.shows(service) else "another service"
            for port, service in port_owners(self._context.own.values()).items()
        }
        return tuple(
            msgspec.structs.replace(each, taken_by=owners.get(each.port, ""))
            for each in (listeners_of(entry) if entry else ())
        )

    def _edges(self) -> tuple[str, ...]:
        """Return the folded names of the edges that have an entry and are registered."""
        found = []
        for name in () if self._sidecar is None else self._entries.names(INGRESS_GATEWAY):
            self._services[name] = None
            if any(row.kind == INGRESS_GATEWAY for row in self._context.catalog.instances(name)):
                found.append(fold(name))
        return tuple(found)

    def _needs_tls(self, service: str) -> bool:
        return outside.needs_tls(self._listed, self._context.catalog, service)

    # -- settings ------------------------------------------------------------------------------

    def _add_settings(self, service: str) -> None:
        """Add the settings of a service. Invalid ones are recorded as an error and left empty."""
        if service in self._settings:
            return
        overrides = self._overrides(service)
        shows, needs_tls = self._context.shows(service), self._needs_tls(service)
        key = ("settings", service, encode(overrides), shows, needs_tls)
        found = self._parts.get(key, self._stamp, lambda: self._read_settings(service, overrides))
        if isinstance(found, str):
            self._errors[f"settings of {service}"] = found
            found = part_of(_NOTHING)
        self._settings[service] = found

    def _read_settings(
        self, service: str, overrides: list[UpstreamConfig]
    ) -> Part[SettingsBody] | str:
        """Return the settings of a service, or the text of the error in them."""
        blocks = settings_blocks(self._entries_of(service), service)
        if self._needs_tls(service):
            blocks = tuple(map(outside.without_other_services, blocks))
        try:
            settings = service_settings(*blocks)
            for each in overrides:
                settings = with_upstream_config(settings, each)
        except MeshConfigError as error:
            return error.message
        return part_of(SettingsBody(blocks=blocks, overrides=tuple(overrides)))

    def _overrides(self, service: str) -> list[UpstreamConfig]:
        """Return the caller's settings for an upstream. Later ones override earlier ones."""
        found = overrides_of(self._entries, self._request.service, service)
        registered = self._registered.get(service)
        return [*found, registered] if registered else found

    # -- inbound -------------------------------------------------------------------------------

    def _inbound(self, edges: tuple[str, ...]) -> Part[InboundBody] | None:
        """Compile the inbound part; None for a program, or while the service's port is unknown."""
        context, sidecar = self._context, self._sidecar
        if sidecar is None:
            return None
        id_ = sidecar.proxy.get("DestinationServiceID", "")
        instance = context.own.get(id_) or context.catalog.service(sidecar.node, id_)
        withdrawn = is_withdrawn(context.catalog, sidecar)
        knows_peers = self._request.source_peers

        def compiled() -> Part[InboundBody] | None:
            found = inbound_of(sidecar, context.node, instance, self._entries)
            if found is None:
                return None
            rules = found.intentions if knows_peers else tuple(without_peers(found.intentions))
            return part_of(
                msgspec.structs.replace(found, intentions=rules, withdrawn=withdrawn, edges=edges)
            )

        source = (self._stamp, sidecar, context.node, instance, withdrawn, knows_peers, edges)
        return self._parts.get(("inbound", sidecar.id), source, compiled)


def _log_target(access_logs: AccessLogs) -> str:
    """Return the target of access logs: "stdout" (the default), "stderr", or the path of a file."""
    kind = access_logs.get("Type") or "stdout"
    return kind if kind != "file" else access_logs.get("Path") or "stdout"
