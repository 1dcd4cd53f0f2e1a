"""Steps that `raftreg init` and `raftreg join` share: check the host, write its files, start it."""

import asyncio
import errno
import shlex
import socket
import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click
import msgspec

from raftreg import config
from raftreg.client.access import client_file
from raftreg.client.api import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg.config import (
    AgentSettings,
    ServerSettings,
    is_loopback,
    is_wildcard,
    join_host_port,
    token_in,
)
from raftreg.config.acl import LOOKUP_TOKEN, AclTokens
from raftreg.config.addresses import why_not_bound
from raftreg.config.authority import AUTHORITY_FILES, HTTPS_CA
from raftreg.config.files import decoded_file
from raftreg.config.processes import ProcessSettings
from raftreg.core.access.host_tokens import lookup_secret
from raftreg.dataplane.sidecar.settings import PUBLIC_PORT_FIRST
from raftreg.errors import ConfigurationError, Conflict, RaftregError, Unreachable
from raftreg.model import SERF_HEALTH, SIDECAR_PORT_MAX, Status
from raftreg.runtime.durable import exists
from raftreg.schema.access.joining import Welcome
from raftreg_cli.output import printable
from raftreg_cli.setup import systemd, texts
from raftreg_cli.setup.layout import (
    KEY_FILE,
    MACHINE,
    PRIVATE,
    PROCESS,
    PUBLIC,
    Layout,
    Role,
    machine_text,
)

#: Time in which a started host must work. A new server first gets all data.
START_S_MAX: Final = 300.0
#: Time after which a user learns what the command waits for.
_QUIET_S: Final = 30.0
_POLL_S: Final = 0.2


class Summary(msgspec.Struct, kw_only=True):
    """Result of a command that sets up a host.

    Attributes:
        changed: The host was not set up before.
        servers, hosts: Sizes of the cluster; 0 if the process was not started.
        run: Command that starts the process; "" if systemd has started it.
        invitation: An invitation for agents of a new cluster.
        ports: TCP ports and ranges that other hosts connect to, those of sidecars last.
    """

    node: str
    role: Role
    datacenter: str
    changed: bool
    servers: int = 0
    hosts: int = 0
    run: str = ""
    invitation: str = ""
    ports: tuple[str, ...] = ()


directory_option = click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    envvar=client_file.DIRECTORY_VARIABLE,
    show_envvar=True,
    metavar="DIR",
    help="Directory for all files of a host that runs without root and systemd.",
)


@dataclass(frozen=True)
class Host:
    """A host that is being set up.

    Attributes:
        layout: Its directories.
        role: Its process.
        chosen: Settings from the command line.
        read: Loads the settings with this file; None: the file alone counts.
    """

    layout: Layout
    role: Role
    chosen: Mapping[str, object]
    read: Callable[[Path], ProcessSettings] | None = None

    @property
    def settings_file(self) -> Path:
        """Path of its settings."""
        return self.layout.config / self.role.settings_file

    @property
    def is_set_up(self) -> bool:
        """True if all its files were written."""
        return self.layout.role() is self.role

    def settings(self, file: Path | None = None) -> ProcessSettings:
        """Load its settings, by default from `settings_file`. Raises `ConfigurationError`."""
        file = file or self.settings_file
        if self.read is not None:
            return self.read(file)
        kind = ServerSettings if self.role is Role.SERVER else AgentSettings
        return config.load(kind, flags={}, env={}, file=file)

    def settings_text(self, welcome: Welcome) -> str:
        """Return the content of its settings file."""
        values = texts.settings_values(self.layout, welcome, self.chosen)
        return texts.settings_text(values, systemd.shipped(f"config/{self.role.settings_file}"))

    def checked(self, welcome: Welcome) -> ProcessSettings:
        """Return the settings that the host would have. Nothing is changed.

        Raises:
            ConfigurationError: The process could not start with them.
        """
        with tempfile.TemporaryDirectory() as directory:
            draft = Path(directory, self.role.settings_file)
            draft.write_text(self.settings_text(welcome), "utf-8", errors="surrogateescape")
            try:
                settings = self.settings(draft)
            except ConfigurationError as error:
                raise ConfigurationError(error.message.replace(str(draft), "the options")) from None
        if settings.acl.tokens != AclTokens() and not self.read:
            raise ConfigurationError(
                f"--set acl.tokens: everybody may read {self.settings_file}. Put the token into a "
                "file of its own, and name that, as in acl.dns_token_file=FILE"
            )
        if config.is_loopback(settings.address) and "bind" not in self.chosen and not self.read:
            raise ConfigurationError(
                "it is not clear at which address other hosts reach this one: name it with --bind"
            )
        _check_ports(settings)
        if self.layout.has_systemd:
            systemd.check_program()
        return settings

    def check_options(self) -> None:
        """Check that a host that is set up has the chosen settings. Raises `Conflict`."""
        if not self.is_set_up:
            return
        if names := texts.differing(self.chosen, decoded_file(self.settings_file)):
            is_fixed = {"node", "datacenter"}.intersection(names)
            remedy = "run `raftreg leave` first" if is_fixed else "edit that file, and restart"
            raise Conflict(
                f"this host is set up with another {', '.join(names)} in {self.settings_file}, and "
                f"nothing was changed: {remedy}"
            )

    def preview(self, welcome: Welcome, settings: ProcessSettings) -> dict[str, str]:
        """Return the content of the files without secrets, by path."""
        files = {
            self.settings_file: self.settings_text(welcome),
            self.layout.client_file: texts.client_text(self.layout, self.role, settings),
        }
        if self.layout.has_systemd:
            files |= systemd.files(self.layout, self.role, _ports(settings))
        return {str(path): text for path, text in files.items()}

    def secret(self) -> str:
        """Return the secret of its token; "" before the first run."""
        path = self.layout.config / self.role.token_file
        return token_in(path) if exists(path) else ""

    def claim(self, settings: ProcessSettings, secret: str) -> None:
        """Write `client.toml` and the tokens."""
        layout = self.layout
        if layout.has_systemd:
            systemd.create_user(layout)
        layout.write(client_file.NAME, texts.client_text(layout, self.role, settings), PUBLIC)
        if layout.has_systemd:
            layout.write(MACHINE, machine_text(), PUBLIC)
        self.write_tokens(secret)

    def write_tokens(self, secret: str) -> None:
        """Write the token of the host, and the one for look-ups that follows from it."""
        mode = PRIVATE if self.is_server else PROCESS  # a server itself needs no token
        self.layout.write(self.role.token_file, f"{secret}\n", mode)
        self.layout.write(LOOKUP_TOKEN, f"{lookup_secret(secret)}\n", PROCESS)

    @property
    def is_server(self) -> bool:
        """True for a server."""
        return self.role is Role.SERVER

    def write_keys(self, welcome: Welcome) -> None:
        """Write the CAs, and the key of the Raft port if the cluster has one."""
        for name in AUTHORITY_FILES:
            if name in welcome.files and name in self.role.files:
                self.layout.write(
                    name, welcome.files[name], PUBLIC if name == HTTPS_CA else PROCESS
                )
        if welcome.encrypt_key:
            self.layout.write(KEY_FILE, welcome.encrypt_key, PROCESS)

    def finish(self, welcome: Welcome) -> None:
        """Write the settings, after which the host counts as set up."""
        self.layout.make_directory(self.layout.config / texts.SERVICES)
        self.layout.write(self.role.settings_file, self.settings_text(welcome), PUBLIC)

    async def start(self, *, changed: bool) -> Summary:
        """Let systemd start the process, and wait until the host works; or say how to start it.

        Raises:
            RaftregError: The process did not start, or does not work in time.
        """
        settings = self.settings()
        summary = Summary(
            node=settings.node,
            role=self.role,
            datacenter=settings.datacenter,
            changed=changed,
            ports=_public_ports(settings),
        )
        if not self.layout.has_systemd:
            summary.run = shlex.join(
                ("raftreg", self.role.value, "--config", str(self.settings_file))
            )
            return summary
        systemd.start(self.layout, self.role, _ports(settings))
        async with self.client([settings.local_http]) as client:
            reason = await _wait(client, summary, _QUIET_S)
            if reason:
                click.echo(f"Waiting for {settings.node}: {printable(reason)}", err=True)
                reason = await _wait(client, summary, START_S_MAX - _QUIET_S)
        if reason:
            raise RaftregError(
                f"{settings.node} is set up and goes on trying, but does not work after "
                f"{START_S_MAX:.0f} s: {reason}\n{systemd.log_advice(self.role)}"
            )
        return summary

    def client(self, addresses: list[str]) -> RegistryClient:
        """Return a client with the token and the CA of this host."""
        own = client_file.read_client_file(self.layout.config)
        tls = TlsOptions(
            enabled=False, ca_file=own.present_ca_file(), server_name=own.tls_server_name
        )
        return RegistryClient(addresses, token=self.secret(), tls=tls)


async def hand_over_tokens(client: RegistryClient) -> None:
    """Return when the process of this host uses its token files, or is not running.

    An agent that has lost its token refuses the new one too, until it has looked at its files.

    Args:
        client: Calls the process with the new token of the host.

    Raises:
        RaftregError: The process still fails after `_QUIET_S`.
    """
    ends_s = client.clock.monotonic() + _QUIET_S
    while True:
        try:
            with suppress(Unreachable):
                await client.request("PUT", "/v1/agent/reload", params={"tokens": ""}, repeat_s=0)
        except RaftregError as error:
            if client.clock.monotonic() < ends_s:
                await asyncio.sleep(_POLL_S)
                continue
            error.add_note("The new token is in its file, but the process has not taken it.")
            raise
        return


async def _wait(client: RegistryClient, summary: Summary, limit_s: float) -> str:
    """Repeat `_why_not_ready` until the host works or the time is over; return its last result."""
    reason = "it does not answer"
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            while reason := await _why_not_ready(client, summary):  # noqa: ASYNC110
                await asyncio.sleep(_POLL_S)
    return reason


async def _why_not_ready(client: RegistryClient, summary: Summary) -> str:
    """Return why a host does not work yet; "" if it does, and `summary` has the sizes then."""
    try:
        checks = await client.health.node(summary.node)
        if not any(c.check_id == SERF_HEALTH and c.status is Status.PASSING for c in checks):
            return "it has no lease"
        voters = [each.node for each in await client.operator.raft_configuration() if each.voter]
        if summary.role is Role.SERVER and summary.node not in voters:
            return "it has no vote; do the servers reach its Raft port?"
        summary.servers, summary.hosts = len(voters), len(await client.catalog.nodes())
    except RaftregError as error:
        return error.message
    return ""


def _listeners(settings: ProcessSettings) -> dict[str, tuple[tuple[str, ...], int]]:
    """Return the addresses and the port of each listener, by the setting of its port."""
    listeners = {
        "http_port": (settings.http_hosts, settings.http_port),
        "https_port": (settings.https_hosts, settings.https_port),
        "dns_port": (settings.dns_hosts, settings.dns_port),
        "metrics_port": (settings.metrics_hosts, settings.metrics_port),
    }
    if isinstance(settings, ServerSettings):
        listeners["raft_port"] = ((settings.bind,), settings.raft_port)
    return listeners


def _ports(settings: ProcessSettings) -> list[int]:
    return [port for hosts, port in _listeners(settings).values() if hosts]


def _public_ports(settings: ProcessSettings) -> tuple[str, ...]:
    listeners = _listeners(settings).values()
    own = sorted(port for hosts, port in listeners if not all(map(is_loopback, hosts)))
    return *map(str, own), f"{PUBLIC_PORT_FIRST}-{SIDECAR_PORT_MAX}"


def _check_ports(settings: ProcessSettings) -> None:
    """Check that the TCP ports of a process are free. Raises `ConfigurationError`."""
    for name, (hosts, port) in _listeners(settings).items():
        for host in ("0.0.0.0" if is_wildcard(each) else each for each in hosts):
            try:
                with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind((host, port))
            except OSError as error:
                remedy = f"stop the program that has it, or add --set {name}=PORT"
                raise ConfigurationError(
                    f"can't listen on {join_host_port(host, port)}: {why_not_bound(error)}; "
                    f"{remedy if error.errno == errno.EADDRINUSE else 'check --bind and --set'}"
                ) from None
