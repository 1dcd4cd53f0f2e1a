"""A cluster that talks HTTPS only, with the certificates of `consul tls` and with the real CLI."""

import asyncio
import signal
import ssl
import subprocess
from pathlib import Path

import aiohttp
import pytest

from raftreg.client import TlsOptions
from tests.e2e.cluster import HTTP_PORT, Cluster, clean_environment
from tests.e2e.conftest import NewCluster
from tests.support.tools import find
from tests.support.waiting import until

SETTINGS = """
http_port = -1
https_port = {port}
[tls]
ca_file = "{folder}/consul-agent-ca.pem"
cert_file = "{folder}/{name}.pem"
key_file = "{folder}/{name}-key.pem"
verify_client = true
outgoing = true
"""


class Secured:
    """The cluster, and the directory with its certificates."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster = cluster
        self.folder = folder

    def make(self, *arguments: str) -> None:
        """Run `consul tls`."""
        command = [find("consul"), "tls", *arguments]
        subprocess.run(command, cwd=self.folder, check=True, capture_output=True)

    def options(self) -> TlsOptions:
        """Return the options of a client. No certificate has the address of a member."""
        return TlsOptions(
            ca_file=str(self.folder / "consul-agent-ca.pem"),
            client_cert=str(self.folder / "dc1-cli-consul-0.pem"),
            client_key=str(self.folder / "dc1-cli-consul-0-key.pem"),
            server_name="localhost",
        )

    async def consul(self, *arguments: str) -> str:
        """Run a command of Consul against the agent; return its output."""
        options = self.options()
        process = await asyncio.create_subprocess_exec(
            find("consul"),
            *arguments,
            env=clean_environment()
            | {
                "CONSUL_HTTP_ADDR": f"https://{self.cluster.agents[0].address}:{HTTP_PORT}",
                "CONSUL_CACERT": options.ca_file,
                "CONSUL_CLIENT_CERT": options.client_cert,
                "CONSUL_CLIENT_KEY": options.client_key,
                "CONSUL_TLS_SERVER_NAME": options.server_name,
            },
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output, _ = await process.communicate()
        return output.decode()


@pytest.fixture
def secured(new_cluster: NewCluster, tmp_path: Path) -> Secured:
    """Start three servers and an agent that serve HTTPS only."""
    made = Secured(new_cluster(agents=1), tmp_path)
    made.make("ca", "create")
    for role in ("-server", "-client", "-cli"):
        made.make("cert", "create", role)
    for member in made.cluster.members:
        role = "server" if member.kind == "server" else "client"
        file = tmp_path / f"{role}.toml"
        name = f"dc1-{role}-consul-0"
        file.write_text(SETTINGS.format(port=HTTP_PORT, folder=tmp_path, name=name))
        member.flags = ["--config", str(file)]
    made.cluster.start()
    return made


async def test_the_whole_chain_is_encrypted(secured: Secured) -> None:
    """Command, agent and servers; and new certificates fail no request."""

    async def is_complete() -> bool:
        return (await secured.consul("members")).count("alive") == 4

    await until("the agent knows all members", is_complete)
    assert "Success" in await secured.consul("kv", "put", "a", "b")
    assert await secured.consul("kv", "get", "a") == "b\n"

    server = secured.cluster.servers[0]
    url = f"https://{server.address}:{HTTP_PORT}/v1/kv/a?raw"
    context = secured.options().context()
    before = await _serial(server.address, context)
    changed = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        for reuse in (True, False):
            tasks.create_task(_load(url, context, changed, reuse=reuse))
        secured.make("cert", "create", "-server")
        for ending in (".pem", "-key.pem"):
            new = secured.folder / f"dc1-server-consul-1{ending}"
            new.replace(secured.folder / f"dc1-server-consul-0{ending}")
        server.send(signal.SIGHUP)

        async def is_changed() -> bool:
            return await _serial(server.address, context) != before

        await until("the server shows its new certificate", is_changed)
        changed.set()


async def _load(url: str, context: ssl.SSLContext, end: asyncio.Event, *, reuse: bool) -> None:
    """Send requests until the event is set. None may fail."""
    connector = aiohttp.TCPConnector(force_close=not reuse)
    async with aiohttp.ClientSession(connector=connector) as session:
        while not end.is_set():
            async with session.get(url, ssl=context, server_hostname="localhost") as answer:
                assert (answer.status, await answer.text()) == (200, "b")


async def _serial(address: str, context: ssl.SSLContext) -> str:
    """Return the serial number of the certificate that a server shows now."""
    _, writer = await asyncio.open_connection(
        address, HTTP_PORT, ssl=context, server_hostname="localhost"
    )
    try:
        return str(writer.get_extra_info("peercert")["serialNumber"])
    finally:
        writer.transport.abort()
