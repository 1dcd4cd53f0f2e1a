"""`ProxyConfigService`: builds the configuration of each proxy and notifies proxies of changes.

    await service.next(request, 60.0)  the next one that the proxy neither has nor has refused

The HTTP routes for sidecars and the discovery service for Envoy both use it.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from itertools import starmap
from typing import Final

import structlog
from msgspec.structs import replace

from raftreg.core.access.rights import Level, Resource
from raftreg.core.catalog.frozen import frozen
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic, fold
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import directory_of
from raftreg.errors import InvalidRequest, NoLeader, NotFound, NotProposed, RaftregError
from raftreg.http.access.permissions import UNCHECKED, Authorization
from raftreg.http.reads.watch import WatchHub
from raftreg.mesh.proxy_config import ConfigRequest, ProxyConfig
from raftreg.mesh.reach.endpoints import CoverageJson, coverage
from raftreg.model import Node, ServiceInstance
from raftreg.runtime import slices
from raftreg.runtime.slices import finish
from raftreg.schema.catalog.proxies import CONNECT_PROXY
from raftreg_agent.datacenters.remote_names import RemoteRows
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.compile import Compiled, Compiler
from raftreg_agent.mesh.ignored_settings import ignored_restrictions, ignored_settings
from raftreg_agent.mesh.proxy_caller import ProxyCaller
from raftreg_agent.mesh.proxy_context import ProxyContext
from raftreg_agent.mesh.roster import TEXT_CHARS_MAX, KnownProxy, Roster

#: Shortest time that a request waits for an agent that has not received the registry yet.
READY_S: Final = 2.0
#: Longest time that a proxy's first request waits for the trust domain. Without it, the proxy gets
#: it later.
ROOTS_S: Final = 1.0
#: Pause after each compilation for a proxy, longer for more instances. So an upstream that flaps
#: causes little work, and a change after a quiet time is sent at once.
PAUSE_S: Final = 0.01
PAUSE_PER_INSTANCE_S: Final = 0.000_25
ERRORS_MAX: Final = 1024
#: Published when the trust domain may have changed.
ROOTS: Final[Topic] = ("mesh-roots", "")
#: A remote service is followed for this time after its last use. Proxies wait less for a change.
KEEP_S: Final = 900.0

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class Registry:
    """Access to this process's copy of the registry.

    Attributes:
        catalog: Returns the catalog.
        entries: Returns the configuration entries, at least those for the mesh.
        hub: Publishes changes of both.
        ready: Returns once they are as new as possible.
    """

    catalog: Callable[[], Catalog]
    entries: Callable[[], ConfigTable]
    hub: WatchHub
    ready: Callable[[], Awaitable[object]]


class ProxyConfigService:
    """Builds the configurations of this host's proxies.

    Args:
        local: The agent of this host.
        registry: The registry.

    Attributes:
        registry: See the argument.
    """

    def __init__(self, local: LocalAgent, registry: Registry) -> None:
        self._local = local
        self.registry = registry
        self._roster = Roster()
        self._compiler = Compiler()
        #: One compilation at a time, so that the next one finds its parts in the cache.
        self._compiling = asyncio.Lock()
        self._errors: dict[str, str] = {}
        #: Registrations of sidecars from which their proxies' configurations were compiled.
        self._rows: dict[str, ServiceInstance] = {}
        #: Time of the last use of each remote service, by datacenter and folded name.
        self._used_s: dict[tuple[str, str], float] = {}
        local.remote.on_change(lambda *name: registry.hub.publish([_remote_topic(*name)]))
        local.problems.add_source(
            lambda: local.reports.problems.present(self.proxies(), local.now())
        )
        local.problems.add_source(
            lambda: ignored_restrictions(each.row for each in local.state.services.values())
        )
        local.host.on_change(self._check_sidecars)
        local.state.on_registered(self._log_ignored_settings)
        local.certificates.on_roots(lambda: registry.hub.publish([ROOTS]))
        local.on_stop(lambda: registry.hub.close(NotProposed("the agent is stopping")))

    @property
    def node(self) -> Node:
        """Catalog entry of this host."""
        return self._local.node

    async def next(
        self, request: ConfigRequest, wait_s: float, caller: ProxyCaller | None = None
    ) -> ProxyConfig:
        """Return the configuration once it is neither `request.revision` nor `request.refused`.

        Args:
            request: Request of the proxy.
            wait_s: Longest wait in seconds. After it the present configuration is returned.
            caller: Sender of the request. The configuration has only endpoints that it may read.
                None: it may read all.

        Raises:
            AclNotFound, PermissionDenied: The caller may no longer act for its service.
            NoLeader: This agent has not received the registry yet.
            TooManyWatches: Too many requests wait already.
            NotFound: The sidecar is not registered at this agent.
            InvalidRequest: The request or the registration can't be used; the text says why.
        """
        return (await self.compiled(request, wait_s, caller)).config

    async def compiled(
        self, request: ConfigRequest, wait_s: float, caller: ProxyCaller | None = None
    ) -> Compiled:
        """Do the same as `next`; the result also has the JSON."""
        until_s = self._local.now() + wait_s
        if self._roster.is_new_refusal(request):
            _log.warning(
                "proxy_refused_configuration",
                service=request.service,
                proxy=request.proxy_id or request.instance[:TEXT_CHARS_MAX],
                revision=request.refused[:TEXT_CHARS_MAX],
                remedy="`raftreg status` shows the reason",
            )
        rests_until_s = self._roster.request_started(request, self._local.now())
        revision = ""
        try:
            await self._ready(max(wait_s, READY_S))
            if not request.revision:
                await self._fetch_trust_domain()
            while True:
                await self._pause(min(rests_until_s, until_s))
                found, is_current = await self._compile(request, caller)
                now_s, revision = self._local.now(), found.config.revision
                rests_until_s = now_s + _pause_s(found.config)
                if revision not in (request.revision, request.refused) or now_s >= until_s:
                    return found
                topics = (*found.topics, ROOTS, _sidecar_topic(request.proxy_id))
                topics += () if caller is None else caller.topics
                if is_current:
                    await self.registry.hub.wait(topics, until_s - now_s)
        finally:
            self._roster.request_ended(request, revision, self._local.now(), rests_until_s)

    def proxies(self) -> list[KnownProxy]:
        """Return the proxies that use this agent."""
        return self._roster.present(self._local.now())

    async def coverage(self, access: Authorization = UNCHECKED) -> list[CoverageJson]:
        """Return the number of instances with and without TLS for each service that a caller sees.

        Raises:
            NoLeader: This agent has not received the registry yet.
        """
        await self._ready(READY_S)
        catalog = frozen(access.visible(self.registry.catalog()))
        await slices.pause()
        return await slices.finish(slices.listed(coverage(catalog, self.registry.entries())))

    def wall(self, at_s: float) -> float:
        """Convert monotonic seconds of this agent to seconds since the Unix epoch."""
        return self._local.wall() - self._local.now() + at_s

    async def _ready(self, wait_s: float) -> None:
        try:
            async with asyncio.timeout(wait_s):
                await self.registry.ready()
        except TimeoutError:
            raise NoLeader("this agent has not seen the registry yet") from None

    async def _fetch_trust_domain(self) -> None:
        """Wait for the trust domain, which a sidecar needs to identify callers."""
        certificates = self._local.certificates
        if not certificates.trust_domain():
            with contextlib.suppress(RaftregError, TimeoutError):
                async with asyncio.timeout(ROOTS_S):
                    await certificates.roots()

    async def _pause(self, until_s: float) -> None:
        pause_s = until_s - self._local.now()
        if pause_s > 0:
            await asyncio.sleep(pause_s)

    async def _compile(
        self, request: ConfigRequest, caller: ProxyCaller | None
    ) -> tuple[Compiled, bool]:
        """Compile the configuration in slices; log new errors in its parts.

        Returns:
            The configuration, and False if its sources have changed since it was begun.
        """
        used: dict[tuple[str, str], object] = {}

        def remote(datacenter: str, service: str) -> RemoteRows | None:
            used.setdefault((datacenter, fold(service)), self._version(datacenter, service))
            return self._local.remote.find(datacenter, "service", service)

        async with self._compiling:
            access = UNCHECKED if caller is None else caller.check()
            context, sidecar = replace(self._context(access), remote=remote), self._sidecar(request)
            index, writes = context.catalog.index, context.entries.writes
            compiled = await finish(self._compiler.compile(context, request, sidecar))
            if context.entries.writes != writes:  # it may mix two versions of the entries
                unchanging = replace(context, entries=context.entries.fork())
                compiled = await finish(Compiler().compile(unchanging, request, sidecar))
        self._log_errors(compiled.errors)
        self._keep(used)
        now = self._context(UNCHECKED)
        return replace(compiled, topics=(*compiled.topics, *starmap(_remote_topic, used))), (
            now.catalog is context.catalog
            and now.entries.writes == writes
            and now.catalog.last_change(compiled.topics) <= max(index, 1)
            and now.trust_domain == context.trust_domain
            and all(self._version(*name) == version for name, version in used.items())
            and self._sidecar(request) == sidecar
            and (caller is None or caller.check().principal is access.principal)
        )

    def _version(self, datacenter: str, service: str) -> object:
        rows = self._local.remote.find(datacenter, "service", service)
        return None if rows is None else rows.version

    def _keep(self, used: Iterable[tuple[str, str]]) -> None:
        """Have the agent follow the remote services of all recent configurations."""
        before, now_s = self._used_s, self._local.now()
        self._used_s = {name: at_s for name, at_s in before.items() if now_s < at_s + KEEP_S}
        self._used_s |= dict.fromkeys(used, now_s)
        if self._used_s.keys() != before.keys():
            self._local.remote.keep(self._used_s)

    def _context(self, access: Authorization) -> ProxyContext:
        local, catalog = self._local, self.registry.catalog()
        return ProxyContext(
            catalog=catalog,
            readable=access.visible(catalog),
            visible_in=lambda name, rows: access.in_datacenter(name).visible(rows),
            shows_in=lambda name, service: access.in_datacenter(name).rights.allows(
                Resource.SERVICE, service, Level.READ
            ),
            shows=lambda service: access.rights.allows(Resource.SERVICE, service, Level.READ),
            entries=self.registry.entries(),
            node=local.node,
            own=local.state.service_rows(),
            datacenter=local.settings.datacenter,
            trust_domain=local.certificates.trust_domain(),
        )

    def _sidecar(self, request: ConfigRequest) -> ServiceInstance | None:
        """Return the registration of the proxy; None for a program without one."""
        if not request.proxy_id:
            return None
        found = self._local.state.services.get(request.proxy_id)
        if found is None or found.row.kind != CONNECT_PROXY:
            raise NotFound(
                f"no sidecar {request.proxy_id[:64]!r} is registered at this agent: register it "
                "here first, with its service (Connect.SidecarService) or as Kind connect-proxy"
            )
        service = found.row.proxy["DestinationServiceName"]
        if fold(service) != fold(request.service):
            raise InvalidRequest(
                f"sidecar {request.proxy_id!r} is of service {service!r}, not of "
                f"{request.service[:64]!r}"
            )
        self._rows[request.proxy_id] = found.row
        return found.row

    def _check_sidecars(self) -> None:
        """Wake the proxies whose registration changed."""
        services = self._local.state.services
        changed = [
            key
            for key, row in self._rows.items()
            if (found := services.get(key)) is None or found.row != row
        ]
        for key in changed:
            del self._rows[key]
        self.registry.hub.publish([_sidecar_topic(key) for key in changed])

    def _log_ignored_settings(self, row: ServiceInstance) -> None:
        """Log the settings of a sidecar that have no effect."""
        if row.kind != CONNECT_PROXY:
            return
        directory = directory_of(self.registry.entries())
        known = (self._local.settings.datacenter, directory.name, *directory.peers)
        if named := "; ".join(ignored_settings(row, *known)):
            _log.warning("sidecar_settings_ignored", sidecar=row.id, settings=named)

    def _log_errors(self, errors: Mapping[str, str]) -> None:
        """Log each error once."""
        if len(self._errors) > ERRORS_MAX:
            self._errors.clear()
        for name, why in errors.items():
            if self._errors.get(name) != why:
                _log.warning("upstream_not_compiled", upstream=name, reason=why)
        self._errors |= dict(errors)


def _pause_s(config: ProxyConfig) -> float:
    return PAUSE_S + PAUSE_PER_INSTANCE_S * sum(map(len, config.endpoints.values()))


def _remote_topic(datacenter: str, service: str) -> Topic:
    return ("mesh-remote", f"{datacenter}/{service}")


def _sidecar_topic(proxy_id: str) -> Topic:
    return ("mesh-sidecar", proxy_id)
