"""Sessions of Envoys: each follows its configuration and certificates, and answers its requests."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

import msgspec
import structlog

from raftreg.errors import RaftregError
from raftreg.http.error_responses import TooManyWatches
from raftreg.mesh.local_upstreams import LocalUpstream
from raftreg.mesh.proxy_config import ERROR_CHARS_MAX, ConfigRequest, ProxyConfig
from raftreg.runtime.slices import finish
from raftreg.schema.catalog.proxies import LOCAL_ADDRESS
from raftreg.schema.certificate_json import LeafJson
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.certificates import Roots
from raftreg_agent.mesh.config_service import ProxyConfigService
from raftreg_agent.mesh.proxy_caller import ProxyCaller
from raftreg_agent.mesh.xds.outside_files import file_versions
from raftreg_agent.mesh.xds.own_ports import Places, looping, without
from raftreg_agent.mesh.xds.refusal import refusal_reason
from raftreg_agent.mesh.xds.resources.build import Resources, resources
from raftreg_agent.mesh.xds.resources.messages import SOURCE
from raftreg_agent.mesh.xds.resources.outside import FileVersions
from raftreg_agent.mesh.xds.resources.secrets import Certificates
from raftreg_agent.mesh.xds.revocations import Revocations
from raftreg_agent.mesh.xds.update_order import DiscoveryRequest, DiscoveryResponse, UpdateOrder

FOLLOW_S: Final = 60.0
RETRY_S: Final = 1.0
#: Interval at which the files for the TLS of outside services, and names, are checked for changes.
FILES_S: Final = 2.0
#: A session without requests for this time ends: a live Envoy sends one after each response.
GONE_S: Final = 30.0
ENVOYS_MAX: Final = 256

_log = structlog.get_logger(__name__)


class EnvoyNode(msgspec.Struct, frozen=True):
    """Identity of an Envoy, from its bootstrap.

    Attributes:
        config_request: Request for its configuration.
        upstreams: Upstreams in addition to those of its registration.
        token: Token in its bootstrap; "" for none.
        log_path: File for the calls to services in a rollout; "" for none.
    """

    config_request: ConfigRequest
    upstreams: tuple[LocalUpstream, ...] = ()
    token: str = ""
    log_path: str = ""

    def __repr__(self) -> str:
        return f"EnvoyNode({self.config_request!r})"


class EnvoySession:
    """State of one Envoy.

    Args:
        node: Identity of the Envoy.
        configs: Compiles its configuration.
        local: The agent, for certificates and time.
        caller: Sender of its first request.
    """

    def __init__(
        self,
        node: EnvoyNode,
        configs: ProxyConfigService,
        local: LocalAgent,
        caller: ProxyCaller,
    ) -> None:
        self._caller, self._token = caller, caller.token
        #: Token whose rights the resources were built with; None before the first build.
        self._built_for: str | None = None
        self._heard_s = local.now()
        self._open = 0
        self._node = node.config_request
        self._upstreams = node.upstreams
        self._log_path = node.log_path
        self._configs = configs
        self._local = local
        self._config: ProxyConfig | None = None
        self._error = ""
        self._refused: list[str] = []
        self._leaf: LeafJson | None = None
        self._roots: Roots | None = None
        self._files: FileVersions = {}
        self._loops: Places = frozenset()
        self._resources: Resources | None = None
        self._order = UpdateOrder()
        self._revocations = Revocations()
        self._building = asyncio.Lock()
        self._changed = asyncio.Event()
        self._config_wait: asyncio.Timeout | None = None

    # -- requests of Envoy ---------------------------------------------------------------------

    async def answer(
        self, request: DiscoveryRequest, wait_s: float, caller: ProxyCaller
    ) -> DiscoveryResponse | None:
        """Return newer resources than Envoy has; None if there are none within `wait_s`.

        The request also tells which versions Envoy has taken or refused. That may release further
        resources, and a refusal is reported with the next request for a configuration.

        A request with another token ends the waiting ones, and Envoy repeats them with that token.

        Args:
            request: The resources that Envoy wants, and the version that it has.
            wait_s: Longest wait in seconds.
            caller: Sender of the request.

        Raises:
            AclNotFound, PermissionDenied: The caller may no longer act for its service.
        """
        until_s, token = self._local.now() + wait_s, caller.token
        if token != self._token:
            self._change_caller(caller)
        self._open += 1
        try:
            self._observe(request)
            while True:
                await self._end_faults()
                caller.check()
                now_s = self._heard_s = self._local.now()
                is_built = self._built_for == token
                found = self._order.answer(request, now_s) if is_built else None
                if found is not None or now_s >= until_s or token != self._token:
                    return found
                await self._wait(min(until_s, self._due_s() if is_built else math.inf) - now_s)
        finally:
            self._open -= 1

    def _change_caller(self, caller: ProxyCaller) -> None:
        """Compile the configuration with another token. An update under way keeps its order."""
        self._caller, self._token, self._config = caller, caller.token, None
        self._interrupt()
        self._notify()

    def _interrupt(self) -> None:
        """End the wait for a configuration, so that a new request is sent."""
        if self._config_wait is not None and not self._config_wait.expired():
            self._config_wait.reschedule(0)

    def _observe(self, request: DiscoveryRequest) -> None:
        """Record the version that Envoy has. Wake waiting requests if that releases resources."""
        if self._order.observe(request, self._local.now()):
            self._notify()
        if self._order.refused() != self._refused:
            self._interrupt()

    async def _wait(self, wait_s: float) -> None:
        """Wait until the resources may have changed, at most `wait_s`."""
        try:
            async with asyncio.timeout(max(wait_s, 0.0)):
                await self._changed.wait()
        except TimeoutError:
            pass

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    # -- configuration and certificates --------------------------------------------------------

    async def run(self) -> None:
        """Follow configuration and certificates until Envoy sends no more requests."""
        async with asyncio.TaskGroup() as tasks:
            turns = (self._next_config, self._next_leaf, self._next_roots, self._next_of_host)
            following = [tasks.create_task(self._follow(turn)) for turn in turns]
            await self._wait_for_silence()
            for each in following:
                each.cancel()

    async def _wait_for_silence(self) -> None:
        """Return when Envoy has sent no request for `GONE_S`."""
        while True:
            await asyncio.sleep(GONE_S / 4)
            if not self._open and self._local.now() >= self._heard_s + GONE_S:
                return

    async def _follow(self, turn: Callable[[], Awaitable[bool]]) -> None:
        """Call `turn` again and again. It waits for a change, and returns True if there was one."""
        logged = ""
        while True:
            try:
                if await turn():
                    await self._build()
                logged = ""
            except RaftregError as error:
                if error.message != logged:
                    _log.info(
                        "envoy_config_unavailable", proxy=self._node.proxy_id, reason=error.message
                    )
                logged = error.message
                self._notify()  # if the token has ended, Envoy may have another
                await asyncio.sleep(RETRY_S)

    async def _next_config(self) -> bool:
        """Wait for the next configuration. Return False if it is the same as before."""
        caller = self._caller
        try:
            async with asyncio.timeout(None) as self._config_wait:
                request = await self._next_request()
                found = await self._configs.next(request, FOLLOW_S, caller)
        except TimeoutError:
            return False  # see `_interrupt`
        finally:
            self._config_wait = None
        if caller is not self._caller:
            return False
        caller.count_hidden()
        before, self._config = self._config, found
        return before is None or before.revision != found.revision

    async def _next_request(self) -> ConfigRequest:
        """Build the request for the next configuration.

        It reports an error if Envoy refused the present one.
        """
        revision = self._config.revision if self._config is not None else ""
        self._refused = self._order.refused()
        error = self._error
        if self._refused:
            error = await refusal_reason(self._refused, self._node.admin)
        if not error:
            return msgspec.structs.replace(self._node, revision=revision)
        return msgspec.structs.replace(self._node, refused=revision, error=error[:ERROR_CHARS_MAX])

    async def _next_leaf(self) -> bool:
        before = self._leaf["ModifyIndex"] if self._leaf is not None else 0
        self._leaf = await self._local.certificates.leaf(
            self._node.service, before, FOLLOW_S, token=self._caller.token
        )
        return self._leaf["ModifyIndex"] != before

    async def _next_roots(self) -> bool:
        before = self._roots.index if self._roots is not None else 0
        self._roots = await self._local.certificates.roots(before, FOLLOW_S)
        return self._roots.index != before

    async def _next_of_host(self) -> bool:
        await asyncio.sleep(FILES_S)
        if self._config is None:
            return False
        loops = await looping(with_ports(self._config, self._upstreams), self._loops)
        return loops != self._loops or await file_versions(self._config) != self._files

    # -- resources -----------------------------------------------------------------------------

    async def _build(self) -> None:
        """Build the resources from the present state. After an error the former ones stay."""
        async with self._building:
            await self._build_now()

    async def _build_now(self) -> None:
        config, token = self._config, self._token
        if config is None:
            return
        try:
            self._files = await file_versions(config)
            config = with_ports(config, self._upstreams)
            self._loops = await looping(config, self._loops)
            config = without(config, self._loops)
            wall_s, secrets = self._local.wall(), self._secrets()
            self._revocations.observe(config, secrets.roots if secrets else "")
            steps = resources(
                config,
                secrets,
                SOURCE,
                wall_s,
                self._log_path,
                files=self._files,
                revoked=self._revocations.last,
            )
            built = await finish(steps)
            await finish(self._order.update(built, self._local.now()))
        except Exception as error:  # noqa: BLE001 - a fault in one configuration must not end the agent
            known = error.message if isinstance(error, RaftregError) else ""
            _log.error(
                "envoy_config_invalid", proxy=self._node.proxy_id, reason=known, exc_info=not known
            )
            self._error = known or "internal error: see the log of the agent"
            return
        self._resources, self._error, self._built_for = built, "", token
        self._notify()

    def _secrets(self) -> Certificates | None:
        """Return leaf and roots for Envoy; None until both have been fetched."""
        if self._leaf is None or self._roots is None:
            return None
        roots = "".join(each["RootCert"].rstrip("\n") + "\n" for each in self._roots.json["Roots"])
        return Certificates(
            chain=self._leaf["CertPEM"], key=self._leaf["PrivateKeyPEM"], roots=roots
        )

    async def _end_faults(self) -> None:
        """Rebuild the resources when an injected fault has ended."""
        until_s = self._resources.until_unix_s if self._resources is not None else None
        if until_s is not None and until_s <= self._local.wall():
            await self._build()

    def _due_s(self) -> float:
        """Return the monotonic time at which resources change by themselves; infinite for never."""
        until_s = self._resources.until_unix_s if self._resources is not None else None
        left_s = math.inf if until_s is None else until_s - self._local.wall()
        return min(self._order.due_s(), self._local.now() + left_s)


def with_ports(config: ProxyConfig, added: Iterable[LocalUpstream]) -> ProxyConfig:
    """Return the configuration with the ports from Envoy's bootstrap, unless it has them already.

    A further port of an upstream gets a name of its own, as in `registered_upstreams`.
    """
    upstreams = dict(config.upstreams)
    for each in dict.fromkeys(added):
        body = upstreams.get(each.name)
        is_registered = any(
            other is not None and other.port == each.port and each.address in ("", other.address)
            for other in map(config.upstreams.get, (each.name, f"{each.name}:{each.port}"))
        )
        if body is not None and not is_registered:
            upstreams[str(each) if body.port else each.name] = msgspec.structs.replace(
                body, address=each.address or LOCAL_ADDRESS, port=each.port
            )
    return msgspec.structs.replace(config, upstreams=upstreams)


#: An Envoy that restarts with another bootstrap gets a new session.
_Key = tuple[ConfigRequest, tuple[LocalUpstream, ...], str, str]


class EnvoySessions:
    """The sessions of this host's Envoys.

    Args:
        configs: Compiles their configurations.
        local: The agent, for certificates, time and tasks.
    """

    def __init__(self, configs: ProxyConfigService, local: LocalAgent) -> None:
        self._configs = configs
        self._local = local
        self._sessions: dict[_Key, EnvoySession] = {}

    async def answer(
        self, node: EnvoyNode, request: DiscoveryRequest, wait_s: float, caller: ProxyCaller
    ) -> DiscoveryResponse | None:
        """Return newer resources for an Envoy; None if there are none within the time.

        Args:
            node: Identity of the Envoy.
            request: The resources that it wants, and the version that it has.
            wait_s: Longest wait in seconds.
            caller: Sender of the request.

        Raises:
            NotProposed: The agent is starting or stopping.
            TooManyWatches: There are too many Envoys.
        """
        key = (node.config_request, node.upstreams, node.token, node.log_path)
        session = self._sessions.get(key)
        if session is None:
            if len(self._sessions) >= ENVOYS_MAX:
                raise TooManyWatches(f"more than {ENVOYS_MAX} Envoys")
            session = EnvoySession(node, self._configs, self._local, caller)
            self._local.background.start(self._run(key, session))
            self._sessions[key] = session
        return await session.answer(request, wait_s, caller)

    async def _run(self, key: _Key, session: EnvoySession) -> None:
        try:
            await session.run()
        finally:
            del self._sessions[key]
