"""The processes of a soak test, set up by `raftreg init` and `join` without root."""

import asyncio
import contextlib
import os
import shlex
import subprocess
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import aiohttp
import msgspec
import psutil

from bench.failure import BenchFailure
from raftreg.client.api import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg.errors import RaftregError
from raftreg_cli.supervise import die_with_parent

SERVERS: Final = ("server-1", "server-2", "server-3")
AGENTS: Final = ("agent-1", "agent-2")
HOSTS: Final = SERVERS + AGENTS
#: The service with a sidecar on each agent's host.
SIDECARS: Final = dict(zip(AGENTS, ("web", "api"), strict=True))
#: No default port is used, since other programs may open those on all addresses.
PORTS: Final = {"raft": 11300, "http": 11500, "https": 11501, "dns": 11600}
PORTS_OF_SIDECAR: Final = {"port": 11700, "proxy-port": 11701, "admin-port": 11702}
APPLICATION_PORT: Final = 11800
_FIRST_METRICS_PORT: Final = 12000
TIMEOUT_S: Final = 60.0
_RAFTREG: Final = (sys.executable, "-m", "raftreg_cli.main")
_WEB_MAY_CALL: Final = {"Name": "web", "Action": "allow"}


class Watched(msgspec.Struct):
    """A process that is measured, with the address of its `/metrics` and its data, if any."""

    process: psutil.Process
    metrics: str = ""
    data_dir: Path | None = None
    most_file_bytes: int = 0

    def memory_bytes(self) -> int:
        """Return the resident size plus the pages that the kernel took, which could hide a leak."""
        memory = self.process.memory_full_info()
        self.most_file_bytes = max(self.most_file_bytes, memory.shared)
        return int(memory.rss - memory.shared + memory.swap + self.most_file_bytes)


class Site:
    """Three servers, two agents with a sidecar each, and an application under `raftreg run`.

    Args:
        folder: Gets a directory for each host, and a log for each process.
        network: First three bytes of loopback addresses that nothing else uses.
        stack: Stops the processes, and closes the clients.

    Attributes:
        watched: The processes by name.
        invitation, token: The invitation for agents, and a management token.
        clients: A client of each host, with that token.
    """

    def __init__(self, folder: Path, network: str, stack: contextlib.AsyncExitStack) -> None:
        self._folder, self._network, self._stack = folder, network, stack
        self.watched: dict[str, Watched] = {}
        self.invitation = self.token = ""
        self.clients: dict[str, RegistryClient] = {}
        self.http = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(TIMEOUT_S))
        stack.push_async_callback(self.http.close)
        self.tls = TlsOptions(
            ca_file=str(folder / SERVERS[0] / "ca.pem"), server_name="server.dc1.consul"
        )

    def address(self, host: str) -> str:
        """Return the IP address of a host."""
        return f"{self._network}.{HOSTS.index(host) + 1}"

    def url(self, host: str) -> str:
        """Return the URL of a host's API: HTTPS for a server."""
        scheme = "https" if host in SERVERS else "http"
        return f"{scheme}://{self.address(host)}:{PORTS[scheme]}"

    async def start(self) -> None:
        """Start all processes, and wait until they work.

        Raises:
            BenchFailure: A command failed, or a process did not become ready.
        """
        first, *others = SERVERS
        self.invitation = (await self._set_up(first, "init"))["invitation"]
        terms = {"Server": True, "Uses": len(others)}
        invited = await self.clients[first].request("PUT", "/v1/acl/invitations", json=terms)
        for host in others:
            await self._set_up(host, "join", invited.json(dict)["Invitation"])
        for host in AGENTS:
            await self._set_up(host, "join", self.invitation)
        await self._start_mesh()

    async def command(self, host: str, *words: str) -> subprocess.CompletedProcess[str]:
        """Run `raftreg` on a host."""
        return await asyncio.to_thread(
            subprocess.run,
            [*_RAFTREG, *words],
            capture_output=True,
            text=True,
            env=self._environment(host),
        )

    def _environment(self, host: str) -> dict[str, str]:
        kept = {k: v for k, v in os.environ.items() if not k.startswith(("RAFTREG_", "CONSUL_"))}
        return kept | {"RAFTREG_DIR": str(self._folder / host)}

    async def _set_up(self, host: str, *words: str) -> Any:
        """Run `init` or `join`, and start the process that it names; return its summary."""
        address = self.address(host)
        # This port is also opened at 127.0.0.1, so it differs between hosts and between runs.
        block = int(self._network.split(".")[1])
        metrics_port = _FIRST_METRICS_PORT + block * len(HOSTS) + HOSTS.index(host)
        ports = PORTS if host in SERVERS else ("http", "dns")
        flags = [f"--set={name}_port={PORTS[name]}" for name in ports]
        flags += [f"--set=client={address}", f"--set=metrics_port={metrics_port}"]
        done = await self.command(host, *words, "--node", host, "--bind", address, "--json", *flags)
        if done.returncode:
            raise BenchFailure(f"`raftreg {words[0]}` failed on {host}: {done.stderr}")
        summary = msgspec.json.decode(done.stdout)
        process = self._spawn(host, host, *shlex.split(summary["run"])[1:])
        data_dir = self._folder / host / "data"
        self.watched[host] = Watched(process, f"{address}:{metrics_port}", data_dir)
        self.token = (self._folder / SERVERS[0] / "management-token").read_text().strip()
        client = RegistryClient(self.url(host), token=self.token, tls=self.tls, timeout_s=TIMEOUT_S)
        self.clients[host] = await self._stack.enter_async_context(client)
        await until(f"{host} is registered", lambda: client.health.node(host))
        return summary

    async def _start_mesh(self) -> None:
        host = AGENTS[1]
        client, address, port = self.clients[host], self.address(host), str(APPLICATION_PORT)
        for entry in (
            {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
            {"Kind": "service-intentions", "Name": "*", "Sources": [_WEB_MAY_CALL]},
        ):
            await client.request("PUT", "/v1/config", json=entry)
        flags = ["--name=app", f"--port={port}", f"--check-http=http://{address}:{port}/"]
        program = (sys.executable, "-m", "bench.soak.application", address, port)
        run = self._spawn("run", host, "run", *flags, "--drain=0s", "--", *program)
        await until("the application works", lambda: client.health.service("app", passing=True))
        self.watched |= {"run": Watched(run), "client": Watched(run.children()[0])}
        for host, service in SIDECARS.items():
            flags = [f"--{name}={number}" for name, number in PORTS_OF_SIDECAR.items()]
            flags += [f"--local-address={address}", f"--local-port={port}"]
            name, own = f"sidecar-{service}", self.address(host)
            process = self._spawn(
                name, host, "proxy", "--service", service, "--client", own, *flags
            )
            self.watched[name] = Watched(process, f"{own}:{PORTS_OF_SIDECAR['admin-port']}")
            is_up = partial(client.health.service, f"{service}-sidecar-proxy", passing=True)
            await until(f"{name} works", is_up)

    def _spawn(self, name: str, host: str, *words: str) -> psutil.Process:
        with (self._folder / f"{name}.log").open("wb") as log:
            process = psutil.Popen(
                die_with_parent.command([*_RAFTREG, *words]),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment(host),
                start_new_session=True,
            )
        self._stack.callback(_kill, process)
        return process


def _kill(process: psutil.Process) -> None:
    with contextlib.suppress(psutil.NoSuchProcess):
        process.kill()
    process.wait()


async def until(what: str, condition: Callable[[], Awaitable[object]]) -> None:
    """Wait until a condition is true. An error of the registry counts as false.

    Raises:
        BenchFailure: It is still false after `TIMEOUT_S`.
    """
    reason = ""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                try:
                    if await condition():
                        return
                except RaftregError as error:
                    reason = f": {error}"
                await asyncio.sleep(0.2)
    raise BenchFailure(f"timed out waiting until {what}{reason}")
