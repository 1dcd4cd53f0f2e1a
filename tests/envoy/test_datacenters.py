"""The mesh of two `raftreg dev` with equal names, with sidecars of both kinds as processes."""

import asyncio
import contextlib
import datetime
import itertools
import os
import signal
import socket
import ssl
import sys
from collections import Counter
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import aiohttp
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from raftreg.config.certificates import in_memory
from raftreg.core.mesh.connect_ca import Root
from raftreg.dataplane.client import MeshClient
from raftreg.runtime.clock import SystemClock
from raftreg.server.mesh.certificates import new_root, pem_of
from raftreg.tls.builder import certificate_builder, common_name
from raftreg_cli.supervise import die_with_parent
from tests.e2e.cluster import clean_environment, raftreg
from tests.envoy.environment import connected
from tests.support.callers import CALLERS, CASES
from tests.support.ports import free_port
from tests.support.waiting import LIMIT_S, eventually, until

pytestmark = pytest.mark.parametrize("kind", ["proxy", "envoy"])

#: Responds to each GET with its second argument, after 20 ms, and with the caller's datacenter.
_PROGRAM = """
import http.server as h, sys, time
name = sys.argv[2].encode()
class Handler(h.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        time.sleep(0.02)
        seen = [v for k, v in self.headers.items() if k.lower().endswith("datacenter")]
        head = f"HTTP/1.1 200 OK\\r\\nFrom: {','.join(seen)}\\r\\nContent-Length: 4\\r\\n\\r\\n"
        self.wfile.write(head.encode() + name)
h.ThreadingHTTPServer.request_queue_size = 128
h.ThreadingHTTPServer.handle_error = lambda *_: None
h.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""
_ONE_WAY_S = 0.15
Process = asyncio.subprocess.Process
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def kill(*processes: Process) -> None:
    """Kill processes with their children."""
    for process in processes:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    for process in processes:
        await process.wait()


class Site:
    """A datacenter, with a root whose key the test knows."""

    def __init__(self, name: str, http: aiohttp.ClientSession, folder: Path) -> None:
        self.name, self.http, self.log = name, http, folder / f"{name}.log"
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.processes: list[Process] = []

    async def start(self) -> None:
        """Start the server."""
        await self.run(*raftreg("dev", "--node=n1", f"--http-port={self.port}", "--dns-port=-1"))
        roots = await until("a mesh", lambda: self.ask("GET", "connect/ca/roots"))
        self.domain = roots["TrustDomain"]
        self.root = self.next_root(None)
        pair = {"RootCert": self.root.certificate, "PrivateKey": self.root.key.value}
        await self.ask("PUT", "connect/ca/configuration", Config=pair)
        await self.ask("PUT", "config", Kind="service-defaults", Name="api", Protocol="http")

    def next_root(self, previous: Root | None) -> Root:
        """Make a root, with the same subject in both datacenters."""
        cluster = self.domain.removesuffix(".consul")
        with patch("raftreg.server.mesh.certificates._subject", return_value=common_name("CA")):
            return new_root(cluster, now_s=SystemClock().wall(), ttl_s=1e8, previous=previous)

    def uri(self, service: str) -> str:
        """Return the identity of a service."""
        return f"spiffe://{self.domain}/ns/default/dc/dc1/svc/{service}"

    async def run(self, *command: str) -> Process:
        """Start a process."""
        with self.log.open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                *die_with_parent.command(command),
                stdout=log,
                stderr=log,
                env=clean_environment(),
                start_new_session=True,
            )
        self.processes.append(process)
        return process

    async def ask(self, method: str, path: str, **body: Any) -> Any:
        """Send a request that must succeed."""
        url = f"http://{self.address}/v1/{path}"
        async with self.http.request(method, url, json=body or None) as response:
            assert response.status == 200, await response.text()
            return await response.json(content_type=None)

    async def program(self, service: str, id_: str, port: int) -> Process:
        """Start and register an instance. It has no check."""
        process = await self.run(sys.executable, "-Sc", _PROGRAM, str(port), self.name)
        await connected(port)
        await self.ask("PUT", "agent/service/register", Name=service, ID=id_, Port=port)
        return process

    async def sidecar(self, kind: str, service: str, port: int, *more: str) -> None:
        """Start a sidecar."""
        given = (f"--http-addr={self.address}", f"--service={service}", f"--port={port}", *more)
        last = ("--proxy-port=-1",) if kind == "proxy" else ("--", "--concurrency", "1")
        await self.run(*raftreg(kind, *given, f"--admin-port={free_port()}", "--drain-s=1s", *last))
        await connected(port)


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[tuple[Site, Site]]:
    """West and east. Each may call `api` and `db` of the other."""
    async with aiohttp.ClientSession() as http:
        west, east = both = Site("west", http, tmp_path), Site("east", http, tmp_path)
        try:
            await asyncio.gather(west.start(), east.start())
            terms = {"Insecure": True, "Services": ["api", "d*"]}
            word = await east.ask("PUT", "datacenters/invite", Name="east", **terms)
            await west.ask(
                "PUT", "datacenters/join", Name="west", Invitation=word["Invitation"], **terms
            )
            yield both
        finally:
            await kill(*west.processes, *east.processes)
    for each in both:
        assert "Traceback" not in each.log.read_text()
        assert "refused_configuration" not in each.log.read_text()


@contextlib.asynccontextmanager
async def slow_link(port: int) -> AsyncIterator[None]:
    """Forward a port of 127.0.0.2 to that of 127.0.0.1, with a delay."""
    tasks: list[Any] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65_536):
                await asyncio.sleep(_ONE_WAY_S)
                writer.write(data)

    async def relay(*near: Any) -> None:
        with contextlib.closing(near[1]), contextlib.suppress(OSError):
            far = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(copy(near[0], far[1]), copy(far[0], near[1]))

    def accept(*near: Any) -> None:
        tasks.append(group.create_task(relay(*near)))

    async with asyncio.TaskGroup() as group:
        with contextlib.closing(await asyncio.start_server(accept, "127.0.0.2", port)):
            yield
        for task in tasks:
            task.cancel()


async def get(client: Any, url: str) -> str:
    """Return the body of a response, by `MeshClient` or aiohttp."""
    if isinstance(client, MeshClient):
        return (await client.get(url)).body.decode()
    async with client.get(url) as response:
        return await response.text()


async def test_no_get_fails_when_all_local_instances_die(
    sites: tuple[Site, Site], kind: str
) -> None:
    """There are more instances than retries, and no check notices their end."""
    west, east = sites
    failover = {"*": {"Datacenters": ["west", "north", "EAST"]}}
    await west.ask(
        "PUT",
        "config",
        Kind="service-resolver",
        Name="api",
        Failover=failover,
        ConnectTimeout="250ms",
    )
    chain = (await west.ask("GET", "discovery-chain/api?compile-dc=east"))["Chain"]
    assert [each["Datacenter"] for each in chain["Targets"].values()] == ["east", "dc1", "north"]
    ports = {f"api-{number}": free_port() for number in range(4)}
    programs = [await west.program("api", *each) for each in ports.items()]
    await east.program("api", "api-0", free_port())
    await west.program("web", "web", free_port())
    public, near, far = free_port(), free_port(), free_port()
    seen: Counter[tuple[str, str]] = Counter()

    async def reaches(port: int, site: Site) -> bool:
        assert await get(west.http, f"http://127.0.0.1:{port}") == site.name
        return True

    async def call(client: Any, url: str) -> None:
        while True:
            text = await get(client, url)
            assert text in ("west", "east")
            seen[url, text] += 1
            await asyncio.sleep(0.02)

    async with slow_link(public), MeshClient("shop", agent=west.address) as mesh:
        upstreams = f"--upstream=api:{near}", f"--upstream=api.service.east:{far}"
        await asyncio.gather(
            east.sidecar(kind, "api", public, "--bind=127.0.0.1", "--advertise=127.0.0.2"),
            west.sidecar(kind, "api", free_port(), "--service-id=api-0"),
            west.sidecar(kind, "web", free_port(), *upstreams),
        )
        await until("a call to east", lambda: reaches(far, east))
        await until("a call to west", lambda: reaches(near, west))
        assert await get(mesh, "http://api.service.east.consul/") == "east"
        clients = {f"http://127.0.0.1:{near}": west.http, "http://api/": mesh}

        async def served_by(site: Site) -> None:
            seen.clear()
            await eventually(lambda: all(seen[url, site.name] >= 80 for url in clients))

        async with asyncio.TaskGroup() as tasks:
            calls = [tasks.create_task(call(clients[url], url)) for url in [*clients] * 10]
            await served_by(west)
            await kill(*programs)
            await served_by(east)
            for each in ports.items():
                await west.program("api", *each)
            await served_by(west)
            for task in calls:
                task.cancel()
        await west.ask("DELETE", "config/service-resolver/api")
        await east.ask("PUT", "datacenter/west", Services=[])
        await becomes(True, names_the_grant, west, far)


async def names_the_grant(site: Site, port: int) -> bool:
    """Return whether the error of a call names the missing grant."""
    async with site.http.get(f"http://127.0.0.1:{port}") as response:
        return "east does not grant api to west" in response.headers.get("x-raftreg-detail", "")


async def test_a_version_that_east_has_rolled_back_is_the_last_choice(
    sites: tuple[Site, Site], kind: str
) -> None:
    """West has released that version, and gets its failover after the rollout."""
    west, east = sites
    ports = {version: free_port() for version in ("good", "bad!")}
    for version, port in ports.items():
        await east.run(sys.executable, "-Sc", _PROGRAM, str(port), version)
        await connected(port)
        body = {"Name": "api", "ID": str(port), "Port": port, "Meta": {"version": version}}
        await east.ask("PUT", "agent/service/register", **body)
    await west.program("web", "web", free_port())
    near = free_port()
    await asyncio.gather(
        *(east.sidecar(kind, "api", free_port(), f"--service-id={it}") for it in ports.values()),
        west.sidecar(kind, "web", free_port(), f"--upstream=api:{near}"),
    )
    for site, last in ((east, ["undo"]), (west, ["promote", "--full"])):
        subset = '--subset=v2=Service.Meta.version == "bad!"'
        for words in (["start", "api", "v2", subset], [*last, "api"]):
            process = await site.run(*raftreg("rollout", *words, f"--http-addr={site.address}"))
            assert await process.wait() == 0
    resolver = await west.ask("GET", "config/service-resolver/api")
    resolver["Failover"]["*"] = {"Datacenters": ["east"]}
    await west.ask("PUT", "config", **resolver)

    async def all_get(version: str) -> bool:
        return {await get(west.http, f"http://127.0.0.1:{near}") for _ in range(20)} == {version}

    async def east_sees_them() -> bool:
        edges = (await east.ask("GET", "mesh/traffic"))["Edges"]
        return await all_get("good") and [edge["Source"] for edge in edges] == ["@west/web"]

    await becomes(True, all_get, "good")
    await becomes(True, east_sees_them)
    await east.ask("PUT", f"agent/service/maintenance/{ports['good']}?enable=true")
    await becomes(True, all_get, "bad!")
    await east.ask("PUT", "datacenter/west", Services=[])
    for command in ("status", "doctor"):
        await becomes(True, prints_the_grant, west, command)


async def prints_the_grant(site: Site, command: str) -> bool:
    """Return whether a command names the missing grant."""
    start = len(site.log.read_bytes())
    await (await site.run(*raftreg(command, f"--http-addr={site.address}"))).wait()
    lines = site.log.read_bytes()[start:].splitlines()
    return any(b"east does not grant api to west." in line for line in lines)


def caller(root: Root, *uris: str, chain: str = "") -> ssl.SSLContext:
    """Return the context of a client whose certificate a root has signed."""
    key = ec.generate_private_key(ec.SECP256R1())
    issuer = x509.load_pem_x509_certificate(root.certificate.encode())
    period = issuer.not_valid_before_utc, issuer.not_valid_before_utc + datetime.timedelta(days=2)
    builder = certificate_builder(common_name("web"), key.public_key(), *period, authority=False)
    signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.public_key())
    builder = builder.issuer_name(issuer.subject).add_extension(signer, critical=False)
    if uris:
        names = x509.SubjectAlternativeName(map(x509.UniformResourceIdentifier, uris))
        builder = builder.add_extension(names, critical=False)
    leaf = builder.sign(
        serialization.load_pem_private_key(root.key.value.encode(), None), hashes.SHA256()
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with in_memory((pem_of(leaf) + root.cross_signed + chain).encode() + private) as path:
        context.load_cert_chain(path)
    return context


async def is_served(stream: Stream) -> bool:
    """Send a request on an open connection."""
    try:
        stream[1].write(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n")
        head = await stream[0].readuntil(b"\r\n\r\n")
        return head.startswith(b"HTTP/1.1 200") and await stream[0].readexactly(4) == b"west"
    except OSError, EOFError:
        return False


async def admits(port: int, context: ssl.SSLContext | None) -> bool:
    """Send a request on a new connection."""
    try:
        stream = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    except OSError:
        return False
    try:
        return await is_served(stream)
    finally:
        stream[1].transport.abort()


def session_of(port: int, context: ssl.SSLContext, resumed: Any = None) -> ssl.SSLSession | None:
    """Send a request, and return the TLS session; None if it is refused."""
    with (
        contextlib.suppress(OSError),
        socket.create_connection(("127.0.0.1", port), LIMIT_S) as plain,
        context.wrap_socket(plain, session=resumed) as secured,
    ):
        secured.sendall(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n")
        return secured.session if secured.recv(4096).startswith(b"HTTP/1.1 200") else None
    return None


async def becomes(wanted: bool, probe: Any, *arguments: Any) -> None:
    """Wait until a probe has a result."""

    async def holds() -> bool:
        return await probe(*arguments) is wanted

    await eventually(holds)


async def test_a_datacenter_gets_only_its_grant(sites: tuple[Site, Site], kind: str) -> None:
    """For an HTTP and a TCP service, whose default policy allows calls."""
    west, east = sites
    ports = {"api": free_port(), "db": free_port()}
    for service in ports:
        await west.program(service, service, free_port())
        sources = [{"Name": "spam", "Action": "deny"}]
        await west.ask("PUT", "config", Kind="service-intentions", Name=service, Sources=sources)
    far = free_port()
    await asyncio.gather(
        west.sidecar(kind, "api", ports["api"]),
        west.sidecar(kind, "db", ports["db"], f"--upstream=api.service.east:{far}"),
    )
    await east.ask(
        "PUT", "agent/service/register", Name="api", Port=ports["api"], Connect={"Native": True}
    )

    async def fails_to_verify() -> bool:
        async with west.http.get(f"http://127.0.0.1:{far}") as response:
            return response.status == 502

    await until("an instance of east with the address of a sidecar of west", fails_to_verify)
    request = {"Service": "web", "Upstreams": [{"Name": "db.service.east"}], "Datacenters": True}
    trusted = (await west.ask("POST", "agent/mesh/config", **request))["Peers"]["east"]["Trusted"]
    local, web = caller(west.root, west.uri("web")), east.uri("web")
    remote = caller(east.root, web, chain=trusted)
    rotated = east.next_root(east.root)  # west never hears of it, as during a cut
    refused = {
        "an identity of west": caller(east.root, west.uri("web")),
        "the same after a rotation": caller(rotated, west.uri("web")),
        "the same with a second host": caller(
            east.root, west.uri("web").replace("/svc", f"@{east.domain}/svc")
        ),
        "no identity": caller(east.root),
        "two identities": caller(east.root, east.uri("spam"), web),
        "both trust domains": caller(east.root, web, west.uri("web")),
        "no service": caller(east.root, f"spiffe://{east.domain}/x"),
        "denied by an intention": caller(east.root, east.uri("spam")),
    }

    async def authorized(service: str) -> bool:
        found = await west.ask("POST", "agent/connect/authorize", Target=service, ClientCertURI=web)
        return found["Authorized"]

    assert (await authorized("api"), await authorized("other")) == (True, False)
    for port in ports.values():
        await becomes(True, admits, port, remote)
        assert await admits(port, local)
        assert await admits(port, caller(rotated, web))
        assert [name for name, each in refused.items() if await admits(port, each)] == []
    for service, method, body in (("api", "PUT", {"Services": ["db"]}), ("db", "DELETE", {})):
        stream = await asyncio.open_connection("127.0.0.1", ports[service], ssl=remote)
        assert await is_served(stream)
        session = await asyncio.to_thread(session_of, ports[service], remote)
        assert session is not None
        await west.ask(method, "datacenter/east", **body)
        await becomes(False, is_served, stream)
        stream[1].transport.abort()
        assert not await admits(ports[service], remote)
        assert await asyncio.to_thread(session_of, ports[service], remote, session) is None
        assert not await authorized(service)
        assert await admits(ports[service], local)


async def test_intentions_tell_datacenters_apart(sites: tuple[Site, Site], kind: str) -> None:
    """Both datacenters have the setting dc1, so only the trust domains of callers differ."""
    west, east = sites
    ports = {"api": free_port(), "db": free_port()}
    for service in ports:
        await west.program(service, service, free_port())
    await asyncio.gather(*(west.sidecar(kind, *each) for each in ports.items()))
    site = {"local": west, "east": east}
    uris = {f"{name}@{at}": (site[at].root, site[at].uri(name)) for name, at in CALLERS}
    contexts = {name: caller(*each) for name, each in uris.items()}

    async def decides(service: str, allowed: set[str]) -> bool:
        port = ports[service]
        assert {name for name, each in contexts.items() if await admits(port, each)} == allowed
        for name, (_, uri) in uris.items():
            body = {"Target": service, "ClientCertURI": uri}
            found = await west.ask("POST", "agent/connect/authorize", **body)
            assert found["Authorized"] is (name in allowed), found
        return True

    for (sources, allowed), service in itertools.product(CASES, ports):
        await west.ask("PUT", "config", Kind="service-intentions", Name=service, Sources=sources)
        await until(f"{service} decides by {sources}", partial(decides, service, allowed))

    for service, port in ports.items():
        near, far = [
            await asyncio.open_connection("127.0.0.1", port, ssl=contexts[f"web@{at}"])
            for at in site
        ]
        assert await is_served(far)
        await west.ask(
            "PUT",
            f"connect/intentions/exact?source=peer:east/web&destination={service}",
            Action="deny",
        )
        await becomes(False, is_served, far)
        assert kind == "envoy" or await is_served(near)  # Envoy replaces a TCP listener
        for stream in (near, far):
            stream[1].transport.abort()


async def test_the_service_learns_the_datacenter(sites: tuple[Site, Site], kind: str) -> None:
    """Only from the certificate, whatever the caller claims."""
    west, east = sites
    permissive = {"Protocol": "http", "MutualTLSMode": "permissive"}
    await west.ask("PUT", "config", Kind="service-defaults", Name="api", **permissive)
    await west.program("api", "api", free_port())
    await west.sidecar(kind, "api", port := free_port())
    claims = {"X-Raftreg-Source-Datacenter": "north", "X_Raftreg-Source_Datacenter": "north"}
    for site, name in ((west, "local"), (east, "east")):
        context = caller(site.root, site.uri("web"))
        await becomes(True, admits, port, context)
        async with west.http.get(f"https://127.0.0.1:{port}", ssl=context, headers=claims) as seen:
            assert seen.headers["From"] == name
    async with west.http.get(f"http://127.0.0.1:{port}", headers=claims) as seen:
        assert (seen.status, seen.headers.get("From", "")) == (200, "")


async def test_permissive_sidecars_treat_plaintext_callers_as_unknown(
    sites: tuple[Site, Site], kind: str
) -> None:
    """The default applies to them, unless an intention covers all services."""
    west, _ = sites
    for service, protocol in (("api", "http"), ("db", "tcp")):
        permissive = {"Protocol": protocol, "MutualTLSMode": "permissive"}
        await west.ask("PUT", "config", Kind="service-defaults", Name=service, **permissive)
        await west.program(service, service, free_port())
        await west.sidecar(kind, service, port := free_port())
        for source, is_admitted in (("*", False), ("web", True)):
            sources = [{"Name": source, "Action": "deny"}]
            await west.ask(
                "PUT", "config", Kind="service-intentions", Name=service, Sources=sources
            )
            await becomes(is_admitted, admits, port, None)
