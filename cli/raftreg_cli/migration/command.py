"""`raftreg bridge`: commands to migrate from Consul host by host."""

import asyncio
import functools
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from random import SystemRandom
from typing import Any, Concatenate, Final

import click
import msgspec

from raftreg.client.api import RegistryClient
from raftreg.client.options import segment
from raftreg.client.tls import TlsOptions, client_tls
from raftreg.config import token_in
from raftreg.durations import parse_duration
from raftreg.errors import Conflict, Forbidden, NotFound
from raftreg.wording import counted
from raftreg_cli.call import Call, with_client
from raftreg_cli.durations import Duration
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.migration.held import missing, returning
from raftreg_cli.migration.hosts import Host, copies, original
from raftreg_cli.migration.key_copies import KeyCopier
from raftreg_cli.migration.key_report import key_report
from raftreg_cli.migration.loop import KEYS, Bridge, forget
from raftreg_cli.migration.plan import Side
from raftreg_cli.migration.ready import obstacle
from raftreg_cli.migration.registry import Registry
from raftreg_cli.migration.report import Report, report, text
from raftreg_cli.migration.switch import Switch
from raftreg_cli.migration.transactions import change, deletion
from raftreg_cli.permissions import denied, listed
from raftreg_cli.processes import logs, process

_NAME = re.compile(r"[A-Za-z0-9_-]{1,64}")
_READ_EVERY_S: Final = 0.5
_TRANSACTIONS_MAX: Final = 100  # for one host
_FILE = click.Path(path_type=Path, dir_okay=False)
_TLS_SETTINGS: Final = {
    "ca_setting": "--consul-ca-file",
    "certificate_setting": "--consul-client-cert and --consul-client-key",
    "name_setting": "--consul-tls-server-name",
}


class Sides:
    """Clients of both registries, and the name of the bridge.

    Args:
        call: The running command, with the client of raftreg.
        consul: Client of Consul.
        name: Name of the bridge.
    """

    def __init__(self, call: Call, consul: RegistryClient, name: str) -> None:
        self.call = call
        self.name = name
        self._clients = {Side.CONSUL: consul, Side.RAFTREG: call.client}

    def client(self, side: Side) -> RegistryClient:
        """Return the client of a registry."""
        return self._clients[side]

    async def checked(self, access: str) -> dict[Side, Registry]:
        """Check both registries, and read their hosts.

        Raises:
            Forbidden: A token may not read all nodes and services, as far as that can be known.
        """
        changed = asyncio.Event()
        found = {side: Registry(side, self.client(side), changed, self.name) for side in Side}
        for registry in found.values():
            await registry.check(access)
            await registry.read()
        for side, registry in found.items():
            names = missing(registry.hosts or {}, found[side.other].hosts or {}, self.name)
            hidden = await denied(registry.client, "read", names)
            if hidden or registry.is_filtered:
                what = listed(hidden) or "all nodes and services"
                raise Forbidden(f"the token for {side.title} may not read {what}")
        return found

    def report(self, registries: Mapping[Side, Registry], bridges: Sequence[str]) -> Report:
        """Compare both registries.

        Args:
            registries: Both, with their hosts.
            bridges: Running bridges.
        """
        return report(
            {side: registry.hosts or {} for side, registry in registries.items()},
            bridge=self.name,
            bridges=bridges,
            now=self.call.client.clock.wall(),
        )

    async def running(self) -> list[str]:
        """Return host and process of each running bridge of this name."""
        prefix = f"{KEYS}{self.name}/"
        return [key.removeprefix(prefix) for key in await self.call.client.kv.keys(prefix)]

    async def check_stopped(self) -> None:
        """Check that no bridge of this name runs. Raises `Conflict` if one does."""
        if running := await self.running():
            raise Conflict(
                f"the bridge still runs ({', '.join(sorted(running))}): stop it first. A killed "
                "one counts as running for 15 s"
            )


def _name(ctx: click.Context, param: click.Parameter, value: str) -> str:
    del ctx, param
    if not _NAME.fullmatch(value):
        raise click.BadParameter("it must be 1 to 64 letters, digits, '-' or '_'")
    return value


def _option(name: str, text: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return an option with a file for the client of Consul, which a variable may name, too."""
    variable = f"RAFTREG_BRIDGE_{name.strip('-').replace('-', '_').upper()}"
    return click.option(
        name, type=_FILE, metavar="FILE", envvar=variable, show_envvar=True, help=text
    )


def with_both[**P](
    command: Callable[Concatenate[Sides, P], Any],
) -> Callable[..., None]:
    """Add the options of both registries to a command, and run it with `Sides`."""

    @click.option(
        "--consul",
        required=True,
        envvar="RAFTREG_BRIDGE_CONSUL",
        show_envvar=True,
        metavar="HOST:PORT",
        help="Consul's servers, separated by commas. Write https://HOST:PORT for TLS.",
    )
    @_option("--consul-token-file", "File that holds the token for Consul.")
    @_option("--consul-ca-file", "CA of Consul's servers.")
    @_option("--consul-client-cert", "Client certificate for Consul.")
    @_option("--consul-client-key", "Private key of that certificate.")
    @click.option(
        "--consul-tls-server-name",
        default="",
        envvar="RAFTREG_BRIDGE_CONSUL_TLS_SERVER_NAME",
        show_envvar=True,
        metavar="NAME",
        help="Name in the certificates of Consul's servers, such as server.dc1.consul.",
    )
    @click.option(
        "--name",
        default="consul",
        show_default=True,
        callback=_name,
        help="Name of the bridge. It changes only copies with this name.",
    )
    @with_client
    @functools.wraps(command)
    async def run(
        call: Call,
        /,
        consul: str,
        consul_token_file: Path | None,
        consul_ca_file: Path | None,
        consul_client_cert: Path | None,
        consul_client_key: Path | None,
        consul_tls_server_name: str,
        name: str,
        **options: Any,
    ) -> Any:
        tls = TlsOptions(
            enabled=False,
            ca_file=str(consul_ca_file or ""),
            client_cert=str(consul_client_cert or ""),
            client_key=str(consul_client_key or ""),
            server_name=consul_tls_server_name,
        )
        client = RegistryClient(
            [part.strip() for part in consul.split(",") if part.strip()],
            token=token_in(consul_token_file) if consul_token_file else "",
            timeout_s=call.client.timeout_s,
            tls=msgspec.structs.replace(client_tls(tls), **_TLS_SETTINGS),
            clock=call.client.clock,
            rng=SystemRandom(),
            refuse_hidden=True,
        )
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(client)
            return await command(Sides(call, client, name), **options)  # type: ignore[call-arg]

    return run


@click.group(
    cls=LazyGroup,
    found_at={
        "finish": "raftreg_cli.migration.finish:finish",
        "import": "raftreg_cli.migration.importing.command:import_",
        "share-keys": "raftreg_cli.migration.key_commands:share_keys",
        "switch": "raftreg_cli.migration.key_commands:switch",
    },
)
def bridge() -> None:
    """Migrate from Consul host by host, while both registries show the same services."""


@bridge.command()
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="Lowest level of log lines on stderr.",
)
@with_both
async def run(sides: Sides, /, log_level: str) -> None:
    """Copy hosts, services and health between Consul and raftreg until SIGTERM.

    \b
    raftreg bridge run --consul 10.0.0.5:8500,10.0.0.6:8500

    Run it on two hosts for failover. The copies stay when it exits; `raftreg bridge end` deletes
    them.
    """  # noqa: D301  # click reads the \b
    logs.configure("text", log_level)
    async with asyncio.TaskGroup() as group:
        copying = group.create_task(Bridge(sides.name, sides.client).run())
        clients = sides.client(Side.RAFTREG), sides.client(Side.CONSUL)
        copying_keys = group.create_task(KeyCopier(sides.name, *clients).run())

        def stop() -> None:
            copying.cancel()

        with process.stop_on_signals(_nothing, on_stop=stop):
            await asyncio.wait([copying])
        copying_keys.cancel()


def _nothing() -> None:
    """Do nothing on SIGHUP."""


@bridge.command()
@click.option("--all", "shows_all", is_flag=True, help="Show all names.")
@click.option("--fail", is_flag=True, help="Exit with code 1 while Consul is needed.")
@with_both
async def status(sides: Sides, /, shows_all: bool, fail: bool) -> int:
    """Show which hosts are migrated, and whether both registries show the same services."""
    registries = await sides.checked("read")
    found = sides.report(registries, await sides.running())
    keys = await key_report(sides.name, sides.client(Side.RAFTREG), sides.client(Side.CONSUL))
    found = msgspec.structs.replace(found, keys=keys)
    names_max = len(found.not_moved) + len(found.differing) + len(found.held) if shows_all else 10
    sides.call.show(found, text(found, names_max=names_max))
    return int(fail and found.needs_consul)


@bridge.command()
@click.argument("host")
@click.option(
    "--wait",
    "wait_s",
    type=Duration(above_zero=True),
    default="2m",
    show_default=True,
    help="Maximum time to wait.",
)
@click.option("--no-keys", is_flag=True, help="Programs on HOST use no keys and no locks.")
@with_both
async def wait(sides: Sides, /, host: str, wait_s: float, no_keys: bool) -> None:
    """Wait until Consul's agent on HOST can be stopped and no service drops out of discovery.

    HOST runs both agents, raftreg's with the setting `replace_consul`. Each health check keeps its
    status from Consul until raftreg has run it once, so this takes at least the longest check
    interval.
    """
    registries = await sides.checked("read")
    clients = sides.client(Side.RAFTREG), sides.client(Side.CONSUL)
    if not no_keys and (key := await Switch(sides.name, *clients).hidden_key()):
        raise Conflict(
            f"programs on {host} would not find Consul's keys ({key}): run "
            "`raftreg bridge share-keys` first, or add --no-keys if they use no keys and no locks"
        )
    clock = sides.call.client.clock
    began_s = clock.monotonic()
    checks = await sides.call.get(f"/v1/health/node/{segment(host)}")
    intervals = [parse_duration(row["Interval"]) for row in checks if row.get("Interval")]
    while True:
        hosts = {side: await registry.read() for side, registry in registries.items()}
        reason = obstacle(hosts, host, sides.name)
        passed_s = clock.monotonic() - began_s
        if not reason and passed_s >= min(max(intervals, default=0.0), wait_s):
            break
        if reason and passed_s >= wait_s:
            raise Conflict(f"{host} is not ready: {reason}")
        await asyncio.sleep(_READ_EVERY_S)
    number = len(hosts[Side.RAFTREG][host].instances)
    sides.call.show(
        {"host": host, "instances": number},
        f"{host}: {counted(number, 'instance')}, as healthy as in Consul. Stop Consul's agent now.",
    )


@bridge.command("return")
@click.argument("host")
@with_both
@harmless
async def return_(sides: Sides, /, host: str) -> None:
    """Keep the services of HOST in both registries while it is rolled back to Consul.

    The services keep their current health until Consul's agent on HOST reports them as equally
    healthy, for at most ten minutes. A service whose port is closed is removed earlier. The entries
    that Consul still has from its stopped agent on HOST are deleted.
    """
    registries = await sides.checked("write")
    found = original(registries[Side.RAFTREG].hosts or {}, host)
    if found is None:
        raise NotFound(f"raftreg has no agent on {host!r}")
    if not await sides.running():
        raise Conflict("no bridge runs: start `raftreg bridge run` first")
    await _delete_outdated(registries[Side.CONSUL], host)
    now = sides.call.client.clock.wall()
    for side, registry in registries.items():
        name = f"{host}-{side.other.value}"
        to_consul = side is Side.CONSUL
        copy = returning(found, name=name, bridge=sides.name, now=now, for_consul=to_consul)
        await _write(registry, copy)
    number = len(found.instances)
    sides.call.show(
        {"host": host, "instances": number},
        f"{host}: {counted(number, 'instance')} stay in both registries for ten minutes. "
        "Stop raftreg's agent and start Consul's now.",
    )


async def _delete_outdated(consul: Registry, name: str) -> None:
    """Delete a node whose agent does not run, since its old health would count as checked anew.

    Raises:
        Conflict: Consul refuses it.
    """
    old = original(consul.hosts or {}, name)
    if old is None or (old.has_agent and old.is_alive):
        return
    if refusal := await consul.write(deletion(old)):
        raise Conflict(f"the outdated node {name} was not deleted in Consul: {refusal}")


async def _write(registry: Registry, copy: Host) -> None:
    """Write a copy, which may need several transactions.

    Raises:
        Conflict: The registry refuses it.
    """
    for _ in range(_TRANSACTIONS_MAX):
        old = (await registry.read()).get(copy.name)
        if old is not None and old.returns and copy.instances.keys() <= old.instances.keys():
            return
        transaction = change(old, copy)
        if transaction is not None and (refusal := await registry.write(transaction)):
            raise Conflict(f"{copy.name} was not written in {registry.side.title}: {refusal}")
    raise Conflict(f"{copy.name} has too many instances")


@bridge.command()
@with_both
@harmless
async def end(sides: Sides, /) -> None:
    """Delete all copies in both registries. Stop every `raftreg bridge run` first."""
    registries = await sides.checked("write")
    await sides.check_stopped()
    clients = sides.client(Side.RAFTREG), sides.client(Side.CONSUL)
    hosts = sides.report(registries, ())
    await Switch(sides.name, *clients).end(
        hosts_moved=len(hosts.moved), hosts_left=len(hosts.not_moved)
    )
    deleted = {}
    for side, registry in registries.items():
        own = copies(registry.hosts or {}, sides.name)
        for copy in own:
            if refusal := await registry.write(deletion(copy)):
                raise Conflict(f"{copy.name} was not deleted in {side.title}: {refusal}")
        deleted[side.value] = len(own)
    await forget(sides.call.client, sides.name)
    words = [f"{counted(deleted[side.value], 'host')} in {side.title}" for side in Side]
    sides.call.show({"deleted": deleted}, f"Deleted the copies of {' and '.join(words)}.")
