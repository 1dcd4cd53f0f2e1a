"""Runs services and sidecars at one agent, and a registry in memory for scenarios without a
cluster.
"""

import contextlib
import signal
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Any

import aiohttp
import msgspec

from bench.failure import BenchFailure
from bench.systems import Raftreg
from bench.targets import HOST, Target, files, free_address, until_answers
from raftreg.config import split_host_port
from raftreg_cli.demo.cluster import Process


class Mesh:
    """Registers services at an agent and runs their sidecars.

    Args:
        agent: host:port of its HTTP API.
        directory: For logs.
        session: For requests.
        system: The raftreg whose sidecars run; None: the installed one.
    """

    def __init__(
        self,
        agent: str,
        directory: Path,
        session: aiohttp.ClientSession,
        system: Raftreg | None = None,
    ) -> None:
        self._system = system or Raftreg()
        self._agent = agent
        self._directory = directory
        self._session = session

    async def put(self, path: str, body: Mapping[str, Any]) -> None:
        """Send one change.

        Raises:
            BenchFailure: It was rejected.
        """
        url = f"http://{self._agent}{path}"
        async with self._session.put(url, data=msgspec.json.encode(body)) as answer:
            text = await answer.text()
            if answer.status != 200:
                raise BenchFailure(f"PUT {path}: {answer.status} {text}")

    async def speak_http(self, service: str) -> None:
        """Set the protocol of a service to HTTP; without that, sidecars forward plain TCP."""
        entry = {"Kind": "service-defaults", "Name": service, "Protocol": "http"}
        await self.put("/v1/config", entry)

    async def register(self, service: str, address: str, instance: str = "", **more: Any) -> None:
        """Register an instance without a sidecar.

        Args:
            service: Name of the service.
            address: host:port.
            instance: Id of the instance; "": the name of the service.
            more: Other fields of the registration.
        """
        host, port = split_host_port(address, 0)
        body = {"Name": service, "ID": instance or service, "Address": host, "Port": port}
        await self.put("/v1/agent/service/register", body | more)

    @contextlib.asynccontextmanager
    async def caller(
        self, name: str, upstream: str, *options: str, command: str = "proxy"
    ) -> AsyncIterator[Target]:
        """Run a service with a sidecar through which it calls another service; yield the sidecar's
        upstream port.

        Args:
            name: Name of the calling service, which does not listen itself.
            upstream: Name of the called service.
            options: Other options of the sidecar.
            command: Command that runs the sidecar: "proxy" or "envoy".

        Raises:
            BenchFailure: The upstream can't be called through it.
        """
        await self.register(name, f"{HOST}:1")
        address = free_address()
        port = address.rpartition(":")[2]
        given = ("--upstream", f"{upstream}:{port}", *options)
        async with self._sidecar(name, *given, command=command) as process:
            await until_answers(address, process)
            yield Target(name=self._system.name, address=address, pid=process.pid)

    @contextlib.asynccontextmanager
    async def called(self, name: str, address: str) -> AsyncIterator[None]:
        """Run a sidecar for a service that others call, with mutual TLS.

        Args:
            name: Name of the service.
            address: host:port on which the service itself listens.
        """
        # Registering the sidecar at the same time prevents calls without TLS.
        proxy = {"LocalServiceAddress": address.rpartition(":")[0]}
        await self.register(name, address, Connect={"SidecarService": {"Proxy": proxy}})
        async with self._sidecar(name):
            yield

    @contextlib.asynccontextmanager
    async def _sidecar(
        self, service: str, *options: str, command: str = "proxy"
    ) -> AsyncIterator[Process]:
        """Run the sidecar of a service while a block runs."""
        arguments = (command, "--service", service, "--client", HOST, *options)
        async with self._proxy(service, *arguments) as process:
            yield process

    @contextlib.asynccontextmanager
    async def edge(self, hosts: Mapping[str, list[str]]) -> AsyncIterator[Target]:
        """Run an edge with the hosts of each service. `HOST` must be among them."""
        address = free_address()
        services = [{"Name": name, "Hosts": own} for name, own in hosts.items()]
        listener = {
            "Port": split_host_port(address, 0)[1],
            "Protocol": "http",
            "Services": services,
        }
        entry = {"Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener]}
        await self.put("/v1/config", entry)
        options = ("--bind", HOST, "--admin-port", free_address().rpartition(":")[2])
        async with self._proxy("edge", "edge", "run", *options) as process:
            await until_answers(address, process)
            yield Target(name="edge", address=address, pid=process.pid)

    @contextlib.asynccontextmanager
    async def _proxy(self, service: str, *command: str) -> AsyncIterator[Process]:
        """Run a command that is a proxy at the agent, while a block runs."""
        arguments = [*self._system.python, "-m", "raftreg_cli.main", *command]
        log = self._directory / f"{service}-sidecar.log"
        process = Process(
            f"the sidecar of {service}", [*arguments, "--http-addr", self._agent], log
        )
        try:
            await process.start()
            yield process
        finally:
            await _end(process)


@contextlib.asynccontextmanager
async def alone(parent: Path | None, system: Raftreg | None = None) -> AsyncIterator[Mesh]:
    """Run a mesh with one server in memory.

    Args:
        parent: Parent of the directory for its files; None: that of temporary files.
        system: The raftreg to run; None: the installed one.

    Raises:
        BenchFailure: It does not respond.
    """
    system = system or Raftreg()
    address = free_address()
    port = address.rpartition(":")[2]
    command = [
        *(*system.python, "-m", "raftreg_cli.main", "dev", "--bind", HOST, "--client", HOST),
        *("--http-port", port, "--dns-port", "-1"),
    ]
    with files(parent) as directory:
        process = Process("raftreg dev", command, directory / "registry.log")
        try:
            await process.start()
            await until_answers(f"{address}/v1/status/leader", process)
            async with aiohttp.ClientSession() as session:
                yield Mesh(address, directory, session, system)
        finally:
            await _end(process)


async def _end(process: Process) -> None:
    """Kill a process; an orderly stop would only take time."""
    process.signal(signal.SIGKILL)
    await process.wait()
