"""Sidecar with Envoy: registration, readiness, call statistics and draining."""

import asyncio
import contextlib
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from random import SystemRandom
from shlex import quote
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
import structlog

from raftreg.client.access.defaults import Target
from raftreg.client.access.tokens import TokenFile
from raftreg.client.retry import base_url, socket_path
from raftreg.client.tls import TlsOptions
from raftreg.config import is_loopback, join_host_port
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.agent_token import check_token
from raftreg.dataplane.reporter import REPORT_EVERY_S, Reporter
from raftreg.dataplane.sidecar.app import NOTICE_S, QUIET_S
from raftreg.dataplane.sidecar.port_advice import ANOTHER_PORT, OwnService
from raftreg.dataplane.sidecar.process import START_S
from raftreg.dataplane.sidecar.registration import Registration
from raftreg.dataplane.sidecar.settings import ADMIN_PORT_FIRST, SidecarSettings
from raftreg.dataplane.sockets import bound, bound_from, reserve, system_error
from raftreg.dataplane.tcp.proxy import REST_S
from raftreg.errors import ConfigurationError, Forbidden, RaftregError
from raftreg.mesh.stats.report import Troubles
from raftreg.runtime.clock import SystemClock
from raftreg_agent.mesh.xds.resources.messages import INBOUND
from raftreg_cli.envoy.agent_tls import agent_tls
from raftreg_cli.envoy.bootstrap import FLUSH_S, Address, Identity, arguments, bootstrap
from raftreg_cli.envoy.call_statistics import QUERY, EnvoyCallStatistics, Stats
from raftreg_cli.envoy.token_secret import follow, temporary_secret
from raftreg_cli.envoy.version_log import VersionLog
from raftreg_cli.supervise.child import Child, started

#: Interval at which Envoy's state is read.
_POLL_S: Final = 0.5
_ACTIVITY_QUERY: Final = {
    "format": "json",
    "filter": r"^(http\.(outbound/.+|inbound|strangers)\.downstream_rq_(active|total)"
    r"|tcp\..+\.downstream_cx_[rt]x_bytes_total)$",
}
#: Time limit for the last statistics after draining.
_LAST_STATISTICS_S: Final = 2 * FLUSH_S
#: Time between SIGTERM and SIGKILL for Envoy.
_GRACE_S: Final = 5.0
_LOOPBACK: Final = "127.0.0.1"

_log = structlog.get_logger(__name__)


class EnvoySidecar:
    """Envoy as the sidecar of a service.

    Args:
        settings: Settings of the sidecar.
        program: Path of Envoy.
        given: Further arguments for Envoy.
    """

    def __init__(self, settings: SidecarSettings, program: str, given: Sequence[str]) -> None:
        self._settings = settings
        self._program = program
        self._given = given
        self._registered = asyncio.Event()
        self._listens = asyncio.Event()
        self._proxy_id = ""
        self._died = False
        self._target = target_of(settings)
        self._secret: Path | None = None
        self._agent = AgentClient.of(self._target)
        self._registration = Registration(self._agent, settings, self._found, is_envoy=True)
        #: Envoy's configuration file, deleted when Envoy has read it.
        self._file = contextlib.ExitStack()
        #: Reserved ports, released after Envoy has ended.
        self._reserved = contextlib.AsyncExitStack()
        self._admin_address = admin_address(settings, self._reserved)
        self._admin = AgentClient(f"http://{join_host_port(*self._admin_address)}")
        self._calls = EnvoyCallStatistics(settings.service)
        self._versions = VersionLog(settings.service)
        self._reporter = Reporter(
            self._agent,
            self._calls,
            SystemClock(),
            SystemRandom(),
            service=settings.service,
            admin=join_host_port(*self._admin_address),
            troubles=lambda: Troubles.of(self._registration.refusal),
        )

    async def run(self, stop: asyncio.Event, opened: Callable[[], None]) -> int:
        """Run Envoy until it ends, or until it was stopped and has drained; return its exit code.

        Args:
            stop: Event that starts draining.
            opened: Called when Envoy accepts calls, or `START_S` after its start.
        """
        self._reserved.callback(self._versions.close)
        self._reserved.callback(self._file.close)
        async with self._reserved, self._agent, self._admin, asyncio.TaskGroup() as tasks:
            remedy = token_advice(self._settings)
            await check_token(AgentClient.of(self._target), self._settings.service, remedy)
            registering = tasks.create_task(self._register())
            code = 0
            reporting = tasks.create_task(self._reporter.run())  # a refused registration
            is_registered = await _wait_for_either(tasks, self._registered, stop)
            reporting.cancel()
            if is_registered:
                self._check_ports()
                async with started(self._command(), grace_s=_GRACE_S, forwards=False) as child:
                    opening = tasks.create_task(self._note_start(opened))
                    code = await self._supervise(child, tasks, stop)
                    opening.cancel()
            registering.cancel()
            if not self._died:  # otherwise callers would bypass the sidecar
                await self._registration.withdraw()
        return code

    async def _note_start(self, opened: Callable[[], None]) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_S):
                await self._listens.wait()
        opened()

    async def _register(self) -> None:
        """Keep the sidecar registered; log a warning if the agent can't be reached at the start."""
        try:
            await self._agent.ask("GET", "/v1/agent/self")
        except Forbidden:
            pass  # it is there; the registration needs other permissions
        except RaftregError as error:
            remedy = "start an agent on this host, or set its address with --http-addr"
            _log.warning("agent_missed", reason=error.message, remedy=remedy)
        await self._registration.run()

    def _found(self, proxy_id: str) -> None:
        """Note the id of the registration, with which Envoy can start."""
        if proxy_id:  # "": the service is not registered, which is logged
            self._proxy_id = proxy_id
            self._registered.set()

    def _check_ports(self) -> None:
        """Log the ports of upstreams that are not free, as Envoy does not.

        It even shares a port with another Envoy of the same user (SO_REUSEPORT).
        """
        own = OwnService(self._settings.service, self._registration.service_place)
        for place, name in self._settings.upstream_places.items():
            own.warn_of_clash(name, place)
            try:
                bound(*place).close()
            except OSError as error:
                _log.error(
                    "port_not_open",
                    address=place[0],
                    port=place[1],
                    upstream=name,
                    reason=system_error(error),
                    remedy=own.remedy(error, name, place) or ANOTHER_PORT,
                )

    def _command(self) -> list[str]:
        """Return Envoy's command line. Envoy listens on the port that the registration reserved."""
        reserved = self._registration.take_reserved()
        if reserved is not None:
            with reserved:
                self._reserved.enter_context(reserve(*reserved.getsockname()[:2]))
        token = self._target.token()
        if isinstance(self._target.token, TokenFile):
            self._secret = self._reserved.enter_context(temporary_secret(token))
        body = bootstrap_of(
            self._settings,
            self._proxy_id,
            self._admin_address,
            token,
            self._versions.open(),
            secret=self._secret,
        )
        file = self._file.enter_context(written(body))
        _log.info("envoy_starts", program=self._program, admin=join_host_port(*self._admin_address))
        return [self._program, *arguments(file, self._given, drain_s=self._settings.drain_s)]

    async def _supervise(self, child: Child, tasks: asyncio.TaskGroup, stop: asyncio.Event) -> int:
        """Report health and statistics until Envoy ends or is stopped; return the exit code."""
        ended = asyncio.Event()
        waiting = tasks.create_task(child.wait())
        waiting.add_done_callback(lambda _: ended.set())
        reporting = [tasks.create_task(each) for each in (self._watch_health(), self._report())]
        if self._secret is not None:  # also while Envoy drains
            following = tasks.create_task(follow(self._target.token, self._secret))
            waiting.add_done_callback(lambda _: following.cancel())
        stopped = await _wait_for_either(tasks, stop, ended)
        for each in reporting:
            each.cancel()
        self._died = not stopped and self._registration.serving
        await self._registration.leave(aside=not self._died, died=not stopped)
        if not stopped:
            return await waiting
        await self._drain()
        await self._report_last()
        await child.stop(_GRACE_S)
        _log.info("drained")
        return 0

    async def _watch_health(self) -> None:
        """Tell the registration whether Envoy accepts calls, until cancelled."""
        while True:
            serving = await self._is_listening()
            if serving:
                self._listens.set()
            if serving != self._registration.serving:
                self._registration.serving = serving
                self._registration.look()
            await asyncio.sleep(_POLL_S)

    async def _is_listening(self) -> bool:
        """Return whether Envoy has its configuration and accepts calls."""
        try:
            found = await self._admin.ask("GET", "/listeners", params={"format": "json"})
        except RaftregError:
            return False
        self._file.close()
        statuses = found.json(dict[str, Any]).get("listener_statuses", ())
        return any(each.get("name") == INBOUND for each in statuses)

    async def _report(self) -> None:
        """Send statistics regularly, until cancelled."""
        while True:
            await asyncio.sleep(REPORT_EVERY_S)
            await self._send_statistics()

    async def _report_last(self) -> None:
        """Report the last calls, for whose durations Envoy needs some time."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LAST_STATISTICS_S):
                await self._send_statistics()
                while self._calls.waiting:
                    await asyncio.sleep(_POLL_S)
                    await self._send_statistics()

    async def _send_statistics(self) -> None:
        """Send the agent the statistics of the calls since the last report."""
        try:
            stats = await self._admin.ask("GET", "/stats", params=QUERY)
            self._calls.update(stats.json(Stats))
            self._calls.count_logged(self._versions.read())
        except RaftregError as error:
            _log.debug("no_figures", reason=error.message)
            return
        await self._reporter.send()

    async def _drain(self) -> None:
        """Wait for open requests and connections, up to the time limit."""
        _log.info("draining", within_s=self._settings.drain_s)
        await asyncio.sleep(min(NOTICE_S, self._settings.drain_s))
        try:
            await self._admin.ask("POST", "/drain_listeners?inboundonly&graceful")
            async with asyncio.timeout(self._settings.drain_s):
                await self._wait_until_idle()
        except TimeoutError:
            _log.warning("calls_cut_off", after_s=self._settings.drain_s)
        except RaftregError as error:
            _log.warning("not_drained", reason=error.message)

    async def _wait_until_idle(self) -> None:
        """Wait until there are no open requests, and no activity for some time."""
        loop = asyncio.get_running_loop()
        since_s, before = loop.time(), await self._activity()
        while loop.time() - since_s < (REST_S if _has_tcp(before) else QUIET_S):
            await asyncio.sleep(_POLL_S / 5)
            now = await self._activity()
            if now != before or any(now[name] for name in now if name.endswith("active")):
                since_s, before = loop.time(), now

    async def _activity(self) -> dict[str, int]:
        """Return counters that change during calls in either direction."""
        found = await self._admin.ask("GET", "/stats", params=_ACTIVITY_QUERY)
        return {each["name"]: each["value"] for each in found.json(dict[str, Any])["stats"]}


def _has_tcp(counters: dict[str, int]) -> bool:
    return any(name.startswith("tcp.") and value for name, value in counters.items())


def target_of(settings: SidecarSettings) -> Target:
    """Return address and token for the agent; never the host's token, which Envoy would show.

    Raises:
        ConfigurationError: The token file can't be read.
    """
    target = settings.target()
    if (file := target.file) is None:
        return target
    token = TokenFile(file.grant_file)
    return Target(target.addresses, target.tls, token, None if file.is_owned else file)


def token_advice(settings: SidecarSettings) -> str:
    """Return how to give Envoy a token, if `target_of` withholds that of the host; else ""."""
    file = settings.target().file
    if file is None or not file.is_owned or file.grant_file():
        return ""
    return (
        "Envoy does not get the token of this host, as its admin port shows the token to every "
        f"local user. Run `raftreg grant {quote(settings.service)} --user USER`, and start Envoy "
        "as that other user. If all local users may have the rights of this "
        f"{'server, which may do everything' if file.is_of_server else 'host'}, add "
        f"`--token-file {quote(file.token_file)}` instead"
    )


@contextlib.contextmanager
def written(body: dict[str, Any]) -> Iterator[str]:
    """Write the bootstrap configuration to a temporary file, which only this user can read.

    The configuration may hold a token, and every user can read the command line of a process.
    """
    with tempfile.NamedTemporaryFile(prefix="raftreg-envoy-", suffix=".json") as file:
        file.write(msgspec.json.encode(body))
        file.flush()
        yield file.name


def bootstrap_of(
    settings: SidecarSettings,
    proxy_id: str,
    admin: Address,
    token: str,
    version_log: str = "",
    *,
    secret: Path | None = None,
) -> dict[str, Any]:
    """Return the bootstrap configuration of a sidecar.

    Args:
        settings: Settings of the sidecar.
        proxy_id: Id of its registration.
        admin: Listen address of Envoy's admin interface.
        token: Token for the agent; "" for none.
        secret: See `bootstrap`.
        version_log: Path of the file for the calls to services in a rollout; "": none.

    Raises:
        ConfigurationError: The address of the agent, or an option for HTTPS, can't be used.
    """
    identity = Identity(
        service=settings.service,
        proxy_id=proxy_id,
        upstreams=tuple(map(str, settings.called)),
        version_log=version_log,
    )
    options = TlsOptions.from_environment()
    url = base_url(settings.target().addresses[0], tls=options.enabled)
    if (path := socket_path(url)) is not None:
        return bootstrap(identity, Path(path), admin, token=token, secret=secret)
    parts = urlsplit(url)
    host, port = parts.hostname or "", parts.port or 0  # `base_url` has checked both
    tls = agent_tls(host, options) if parts.scheme == "https" else None
    return bootstrap(identity, (host, port), admin, tls, token, secret=secret)


def admin_address(
    settings: SidecarSettings, reservations: contextlib.AsyncExitStack | None = None
) -> Address:
    """Return the listen address of Envoy's admin interface; chooses a free port if none is set.

    The interface asks nobody who they are, shows the token, and can stop Envoy. So it is always on
    a loopback address, whatever address the service's own listeners have.

    Args:
        settings: Settings of the sidecar.
        reservations: Keeps the chosen port reserved until it is closed.

    Raises:
        ConfigurationError: No port is free.
    """
    address = settings.client if is_loopback(settings.client) else _LOOPBACK
    if settings.admin_port:
        return address, settings.admin_port
    try:
        with bound_from(address, ADMIN_PORT_FIRST) as free:
            port = int(free.getsockname()[1])
            if reservations is not None:
                reservations.enter_context(reserve(address, port))
            return address, port
    except OSError as error:
        raise ConfigurationError(f"no port for Envoy's admin: {error.strerror}") from error


async def _wait_for_either(
    tasks: asyncio.TaskGroup, first: asyncio.Event, second: asyncio.Event
) -> bool:
    """Wait for either event; return True if the first one is set."""
    waits = [tasks.create_task(each.wait()) for each in (first, second)]
    await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    for each in waits:
        each.cancel()
    return first.is_set()
