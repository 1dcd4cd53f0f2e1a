"""Process `raftreg dev`: a server in memory, with its agent."""

import tempfile
from contextlib import ExitStack
from pathlib import Path
from random import SystemRandom

import click
import structlog

from raftreg.client.access import contexts
from raftreg.client.access.dev_lock import dev_lock
from raftreg.config import HTTP_PORT_DEFAULT, DevSettings, ServerSettings, join_host_port
from raftreg.config.processes import DEV_DIRECTORY_SUFFIX, local_host
from raftreg.raft.api import Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import SystemClock, new_id
from raftreg.server.machine import RegistryMachine
from raftreg_agent.process.reloading import SettingsReloader
from raftreg_cli.processes.server_process import ServerParts, run_server_process

_DEFAULT_HTTP = join_host_port("127.0.0.1", HTTP_PORT_DEFAULT)
_log = structlog.get_logger(__name__)


async def run_dev(settings: DevSettings, *, reloader: SettingsReloader | None = None) -> None:
    """Run the server until SIGTERM or SIGINT, then delete its files.

    Raises:
        RaftregError: The server could not start.
    """
    clock, rng = SystemClock(), SystemRandom()
    machine = RegistryMachine()
    with tempfile.TemporaryDirectory(suffix=DEV_DIRECTORY_SUFFIX) as directory, ExitStack() as held:
        server = settings.server(directory)
        if server.local_http == _DEFAULT_HTTP:
            held.enter_context(dev_lock())
        address = join_host_port(server.address, server.raft_port)
        replica = InMemoryReplica(
            Server(id=new_id(rng), name=server.node, address=address), machine, clock
        )
        _log.warning("nothing_is_kept", mode="dev", remedy="use `raftreg server` to keep it")

        def ready() -> None:
            if settings.log_format == "text":
                click.echo(welcome(server), err=True)

        await run_server_process(
            ServerParts(
                settings=server,
                replica=replica,
                machine=machine,
                clock=clock,
                rng=rng,
                history_dir=Path(directory, "history"),
                reloader=reloader,
                ready=ready,
            )
        )


def welcome(settings: ServerSettings) -> str:
    """Return the first message of `raftreg dev`: its addresses, and commands to copy and try."""
    http = settings.local_http
    has_cluster = bool(contexts.joined())
    where = "" if has_cluster or http == _DEFAULT_HTTP else f" --http-addr {http}"
    ready = f"raftreg is ready. HTTP: {http}"
    commands = [
        "python3 -m http.server 8080 -b 127.0.0.1 &",
        f"raftreg services register --name web --port 8080{where}",
        f"raftreg lookup web{where}",
        f"raftreg status{where}",
    ]
    if settings.dns_hosts:
        host = local_host(settings.dns_hosts)
        ready += f"  DNS: {join_host_port(host, settings.dns_port)}"
        name = f"web.service.{settings.dns.domain}"
        commands.insert(3, f"dig @{host} -p {settings.dns_port} {name} SRV")
    if has_cluster:  # programs, too, must be told which of the two registries is meant
        choice = "RAFTREG_CONTEXT=dev" if http == _DEFAULT_HTTP else f"RAFTREG_HTTP_ADDR={http}"
        commands.insert(0, f"export {choice}")
    steps = "\n".join(f"  {command}" for command in commands)
    page = f"{http if '://' in http else f'http://{http}'}/ui/"
    return f"\n{ready}\nOpen {page} in a browser. Now try, in another terminal:\n{steps}\n"
