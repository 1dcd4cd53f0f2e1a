"""Replaces Consul's agent on this host without a moment in which its services are missing.

Both agents run for a while. This one takes over what programs registered at Consul's agent, with
its health, and follows changes. Consul's agent has the ports until it is stopped; then this agent
opens them, and does not read Consul's files again.

Until then its registrations are not stored here: after a restart they are read again.

Consul keeps registrations by API in `services/` and `checks/` of its data directory. Services from
definition files are not there: both agents read the same files.
"""

import asyncio
import errno
import socket
from collections.abc import AsyncIterator, Coroutine, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any, Final

import msgspec
import structlog

from raftreg.client.api import RegistryClient
from raftreg.config import AgentSettings
from raftreg.errors import ConfigurationError, InvalidRequest, RaftregError
from raftreg.http.fastpath.unix_socket import is_served
from raftreg.model import Status
from raftreg.runtime.background import finish_in_thread, keep_running
from raftreg.runtime.clock import Clock
from raftreg.runtime.durable import write_durably
from raftreg.schema.bodies import Rules
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind, check_definition
from raftreg.schema.catalog.node_sync import check_key, service_key
from raftreg.schema.catalog.service_definition import ServiceDefinition, service_definition
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import Context
from raftreg_agent.registration.own_rows import maintenance_check
from raftreg_agent.registration.state import KnownStatus, LocalService, Source
from raftreg_agent.registration.store import RowToken, StoredRegistrations

#: File in this agent's data directory that exists once it has had the ports.
DONE_NAME: Final = "consul-replaced"
_FOLLOW_S: Final = 1.0
_PORT_TRIED_S: Final = 0.005
_SOCKET_TRIED_S: Final = 0.05  #: each try is a connection to Consul's agent
_ANSWER_S_MAX: Final = 2.0

log = structlog.get_logger(__name__)


def setup(context: Context, local: LocalAgent) -> ConsulAgent | None:
    """Return Consul's agent on this host; None if there is none to replace, or not any more."""
    settings = context.settings
    if not settings.replace_consul or Path(settings.data_dir, DONE_NAME).exists():
        return None
    return ConsulAgent(settings, local, context.clock, context.rng)


class ConsulAgent:
    """Consul's agent on this host.

    Args:
        settings: Settings of this process.
        local: The agent that takes its place.
        clock: Source of time.
        rng: Source of jitter.
    """

    def __init__(
        self, settings: AgentSettings, local: LocalAgent, clock: Clock, rng: Random
    ) -> None:
        self._settings = settings
        self._directory = Path(settings.replace_consul)
        self._done = Path(settings.data_dir) / DONE_NAME
        self._local = local
        self._found = StoredRegistrations()
        self._refused: set[str] = set()
        self._client = RegistryClient(
            [settings.local_http],
            token=local.tokens.agent,
            timeout_s=_ANSWER_S_MAX,
            clock=clock,
            rng=rng,
        )

    async def adopt(self) -> None:
        """Take over registrations and health; call it before `LocalAgent.start`.

        Raises:
            ConfigurationError: Consul's files can't be read.
        """
        try:
            names = [path.name for path in self._directory.iterdir()]
            self._found = await self._read()
        except OSError as error:
            raise ConfigurationError(
                f"replace_consul: can't read {error.filename}: {error.strerror}"
            ) from error
        if "node-id" not in names:
            raise ConfigurationError(
                f"replace_consul: {self._directory} is not the data directory of Consul's agent"
            )
        statuses = tuple(await self._statuses())
        self._local.adopt(msgspec.structs.replace(self._found, statuses=statuses))
        log.info(
            "consul_adopted", services=len(self._found.services), checks_with_status=len(statuses)
        )

    @asynccontextmanager
    async def following(self, tasks: asyncio.TaskGroup) -> AsyncIterator[None]:
        """Follow changes of registrations and TTL checks while a block waits for the ports."""
        task = tasks.create_task(keep_running("Consul's agent", self._follow))
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def until_http_is_free(self) -> None:
        """Wait until Consul's agent has closed the ports of HTTP and HTTPS, and the Unix socket."""
        at = self._settings
        for hosts, port in ((at.http_hosts, at.http_port), (at.https_hosts, at.https_port)):
            for host in hosts:
                await until_free(host, port, socket.SOCK_STREAM)
        if at.http.unix_socket:
            await until_closed(at.http.unix_socket)

    async def until_dns_is_free(self) -> None:
        """Wait until Consul's agent has closed the port of DNS."""
        for host in self._settings.dns_hosts:
            await until_free(host, self._settings.dns_port, socket.SOCK_STREAM, socket.SOCK_DGRAM)

    async def finish(self) -> None:
        """Store all registrations here, with the last changes: Consul's agent is replaced."""
        await self._update()
        tokens = {token.key: token.secret for token in self._found.tokens}
        known = self._local.state.services
        for service in self._found.services:
            if _is_defined(known.get(service.service.id)):
                continue  # a definition file has it, too, and takes precedence
            token = tokens.get(service_key(service.service.id), "")
            await _logged(self._local.requests.register_service(service, token=token))
        for check in self._found.checks:
            token = tokens.get(check_key(check.check_id), "")
            await _logged(self._local.requests.register_check(check, token=token))
        await finish_in_thread(write_durably, self._done, b"")
        log.info("consul_replaced")

    async def close(self) -> None:
        """Close the connections to Consul's agent."""
        await self._client.close()

    async def _follow(self) -> None:
        while True:
            await asyncio.sleep(_FOLLOW_S)
            await self._update()
            for known in await self._statuses():
                check = self._local.state.checks.get(known.check_id)
                if check is not None and check.definition.kind is CheckKind.TTL:
                    with suppress(RaftregError):  # it has just been removed
                        await self._local.requests.set_check_status(
                            known.check_id, known.status, known.output
                        )

    async def _read(self) -> StoredRegistrations:
        """Read the registrations, without checks that this agent may not run."""
        found = await asyncio.to_thread(read_registrations, self._directory, self._settings.node)
        services = [
            msgspec.structs.replace(service, checks=tuple(filter(self._runs_here, service.checks)))
            for service in found.services
        ]
        checks = tuple(filter(self._runs_here, found.checks))
        return msgspec.structs.replace(found, services=tuple(services), checks=checks)

    def _runs_here(self, check: CheckDefinition) -> bool:
        """Return whether this agent may run a check; log once why not."""
        try:
            self._local.host.registrations.admit(check)
        except InvalidRequest as error:
            if check.check_id not in self._refused:
                self._refused.add(check.check_id)
                log.warning("consul_check_ignored", check=check.check_id, reason=error.message)
            return False
        return True

    async def _statuses(self) -> Sequence[KnownStatus]:
        """Return the health that Consul's agent knows; nothing when it does not answer."""
        try:
            response = await self._client.request("GET", "/v1/agent/checks")
            rows: Mapping[str, _CheckRow] = response.json(dict[str, _CheckRow])
        except RaftregError as error:
            log.warning("consul_not_read", reason=error.message)
            return ()
        return [KnownStatus(check_id, row.status, row.output) for check_id, row in rows.items()]

    async def _update(self) -> None:
        """Register and remove what programs have changed at Consul's agent."""
        try:
            found = await self._read()
        except OSError as error:
            log.warning("consul_not_read", reason=str(error))
            return
        before, self._found = self._found, found
        self._remove(before, found)
        registrations = self._local.host.registrations
        with _reported(self._directory):
            for service in found.services:
                if service not in before.services:
                    registrations.put_service(service, Source.API, replace_checks=True)
            for check in found.checks:
                if check not in before.checks:
                    registrations.put_check(check, Source.API)
        self._local.registrar.kick()

    def _remove(self, before: StoredRegistrations, found: StoredRegistrations) -> None:
        """Remove registrations that are in `before` and not in `found`."""
        services = {service.service.id for service in found.services}
        checks = {check.check_id for check in found.checks}
        for check in before.checks:
            if check.check_id not in checks:
                self._local.host.registrations.remove_check(check.check_id)
        for service in before.services:
            if service.service.id not in services:
                self._local.host.registrations.remove_service(service.service.id)


def _is_defined(service: LocalService | None) -> bool:
    """Return whether a definition file has a service."""
    return service is not None and service.source is Source.CONFIG


async def _logged(change: Coroutine[Any, Any, None]) -> None:
    """Await a registration; log why it failed."""
    try:
        await change
    except RaftregError as error:
        log.warning("consul_registration_ignored", reason=error.message)


class _CheckRow(msgspec.Struct, frozen=True, rename="pascal"):
    """A check in the response of /v1/agent/checks."""

    status: Status
    output: str = ""


def read_registrations(directory: Path, node: str) -> StoredRegistrations:
    """Read what programs have registered at Consul's agent. A file that can't be used is logged.

    Args:
        directory: Data directory of Consul's agent.
        node: Name of this host.
    """
    services: dict[str, ServiceDefinition] = {}
    checks: list[CheckDefinition] = []
    tokens: list[RowToken] = []
    for path, row in _rows(directory / "services"):
        with _reported(path):
            service = service_definition(row["Service"], node=node, rules=Rules.PARTIAL)
            services[service.service.id] = service
            tokens.append(RowToken(service_key(service.service.id), row.get("Token") or ""))
    for path, row in _rows(directory / "checks"):
        with _reported(path):
            check = _check(row)
            tokens.append(RowToken(check_key(check.check_id), row.get("Token") or ""))
            if owner := services.get(check.service_id):
                services[check.service_id] = msgspec.structs.replace(
                    owner, checks=(*owner.checks, check)
                )
            else:
                checks.append(check)
    return StoredRegistrations(
        tuple(services.values()), tuple(checks), tokens=tuple(t for t in tokens if t.secret)
    )


def _check(row: Mapping[str, Any]) -> CheckDefinition:
    """Convert a stored check. Maintenance mode is a check without a type.

    The stored status is that of the registration, and is not used.
    """
    check, kind = row["Check"], row.get("ChkType")
    if not kind:
        return maintenance_check(check["ServiceID"], check["Notes"])
    named = {name: check[name] for name in ("CheckID", "Name", "Notes", "ServiceID")}
    return check_definition({**kind, **named}, Rules.PARTIAL)


def _rows(directory: Path) -> Iterator[tuple[Path, Any]]:
    """Yield the JSON files of a directory. Consul renames complete files to their place.

    Raises:
        OSError: The directory or a file can't be read.
    """
    with suppress(FileNotFoundError):  # nothing was registered yet
        for path in sorted(directory.iterdir()):
            if path.suffix != ".tmp" and path.is_file():
                with _reported(path):
                    row = msgspec.json.decode(path.read_bytes())
                    yield path, row


@contextmanager
def _reported(path: Path) -> Iterator[None]:
    """Log why a file can't be used, and go on."""
    try:
        yield
    except (FileNotFoundError, LookupError, TypeError, ValueError, RaftregError) as error:
        log.warning("consul_file_ignored", file=str(path), reason=str(error))


async def until_free(host: str, port: int, *kinds: socket.SocketKind) -> None:
    """Wait until no other process has a port; it is tried every 5 ms.

    Args:
        host: The address.
        port: The port; nothing happens below 1.
        kinds: SOCK_STREAM for TCP, SOCK_DGRAM for UDP.
    """
    for kind in kinds:
        while port > 0 and _is_taken(host, port, kind):  # noqa: ASYNC110  # the kernel tells nobody
            await asyncio.sleep(_PORT_TRIED_S)


async def until_closed(path: str) -> None:
    """Wait until no other process listens on a Unix socket."""
    while is_served(path):  # noqa: ASYNC110  # the kernel tells nobody
        await asyncio.sleep(_SOCKET_TRIED_S)


def _is_taken(host: str, port: int, kind: socket.SocketKind) -> bool:
    """Return whether another process has a port. Other errors are for the one who listens."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with closing(socket.socket(family, kind)) as sock:
            if kind is socket.SOCK_STREAM:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((host, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False
