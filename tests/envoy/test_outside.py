"""Calls to outside services: the same rules in both sidecars and in `MeshClient`."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
import trustme

from raftreg.dataplane.client import MeshClient, MeshRefused
from raftreg.mesh.outside import stays_inside
from raftreg.model import TLS_MARK
from raftreg_agent.mesh.xds.resources import outside
from tests.envoy.environment import Answer, Environment, EnvoySidecar, Instance, Sidecar
from tests.envoy.test_sidecar_parity import http
from tests.support.ports import free_port
from tests.support.streams import stream_server
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.asyncio(loop_scope="session")

NAME = "api.pay.example"
INNER = {
    "x_forwarded_for": "192.0.2.1",
    "traceparent": f"00-{'1' * 32}-{'2' * 16}-01",
    "x_b3_traceid": "1",
    "x_raftreg_deadline": "9000",
    "x_envoy_anything": "1",
}


class Client(Sidecar):
    """A `MeshClient` in the place of a sidecar."""

    mesh: MeshClient

    async def call(
        self, upstream: str, path: str = "/", method: str = "GET", **headers: str
    ) -> Answer:
        """Call an upstream; a refusal becomes the response that a sidecar would send."""
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        try:
            found = await self.mesh.request(method, f"http://{upstream}{path}", headers=sent)
        except MeshRefused as error:
            return Answer(error.status, reason=error.reason.value, body=error.message)
        return Answer(found.status, by=found.headers.get("x-by", ""))


@pytest_asyncio.fixture(params=["envoy", "own", "client"], loop_scope="session")
async def caller(request: pytest.FixtureRequest, shared: dict[str, Sidecar]) -> AsyncIterator[Any]:
    if request.param in shared:
        yield shared[request.param]
        return
    client = Client(shared["own"].environment, "caller-client")
    async with MeshClient(client.service, agent=client.environment.agent.http_address) as mesh:
        client.mesh = mesh
        yield client


class Api:
    """A server without an agent.

    Attributes:
        heads: Headers of all requests, with the first line under "".
        failures: Number of the next requests that get 503.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.port = 0
        self.heads: list[dict[str, str]] = []
        self.failures = 0
        self.server_names: list[str | None] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Respond to the requests of a connection."""
        while True:
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            pairs = (line.split(": ", 1) for line in lines)
            self.heads.append({"": first, **{name.lower(): value for name, value in pairs}})
            status = 503 if self.failures > 0 else 200
            self.failures -= 1
            writer.write(
                f"HTTP/1.1 {status} X\r\nx-by: {self.name}\r\ncontent-length: 0\r\n\r\n".encode()
            )


class Outside:
    """Starts outside services and writes their entry."""

    def __init__(self, env: Environment, folder: Path) -> None:
        self.env = env
        self.ca = trustme.CA()
        self.ca_file = str(folder / "ca.pem")
        self.ca.cert_pem.write_to_path(self.ca_file)
        self.folder = folder

    def client_files(self) -> dict[str, str]:
        """Write a client certificate, and return the fields of an entry that name it."""
        leaf, cert, key = self.ca.issue_cert("shop.example"), self.folder / "c", self.folder / "k"
        leaf.cert_chain_pems[0].write_to_path(cert)
        leaf.private_key_pem.write_to_path(key)
        return {"CertFile": str(cert), "KeyFile": str(key)}

    def context(self, name: str = NAME) -> ssl.SSLContext:
        """Return the context of a server with a certificate for a name."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.ca.issue_cert(name).configure_cert(context)
        self.ca.configure_trust(context)
        return context

    async def add_port(
        self, service: str, port: int, address: str = "127.0.0.1", **fields: Any
    ) -> None:
        """List and register a server that runs already, and whose first failure counts."""
        api, off = Api(service), {"Enabled": False}
        api.port = port
        await http(self.env, service, Breaker=off, Outlier=off, Retry={"RetriesMax": 0})
        await self.list(service, **fields)
        await self.register(api, address)

    async def start(self, service: str, name: str = NAME, *, mutual: bool = False) -> Api:
        """Start a server with a certificate for a name; "": without TLS."""
        api, context = Api(service), None
        if name:
            context = self.context(name)
            context.sni_callback = lambda _, sent, __: api.server_names.append(sent)
            if mutual:
                context.verify_mode = ssl.CERT_REQUIRED
        api.port = await self.env.parts.enter_async_context(stream_server(api.serve, tls=context))
        return api

    async def register(
        self, api: Api, address: str = "127.0.0.1", *, marked: bool = True, status: str = "passing"
    ) -> None:
        """Register a server as the instance of its service."""
        mark = {"Meta": {TLS_MARK: "true"}, "Connect": {"Native": True}} if marked else {}
        service = {"ID": api.name, "Service": api.name, "Address": address, "Port": api.port}
        body = {
            "Node": f"external-{api.name}",
            "Address": address,
            "Service": service | mark,
            "Check": {"CheckID": "c", "Name": "c", "ServiceID": api.name, "Status": status},
        }
        await self.env.ask("PUT", "/v1/catalog/register", body)

    async def list(self, service: str, **fields: Any) -> None:
        """Write the entry of a service."""
        entries = await self.env.ask("GET", "/v1/config/terminating-gateway")
        others = [it for each in entries for it in each["Services"] if it["Name"] != service]
        own = {"Name": service, "SNI": NAME, "CAFile": self.ca_file, **fields}
        await self.env.configure("terminating-gateway", "external", Services=[*others, own])

    async def add(self, service: str, name: str = NAME, **fields: Any) -> Api:
        """Start, list and register an HTTP service."""
        api = await self.start(service, name)
        await http(self.env, service, Breaker={"Enabled": False})
        await self.list(service, **fields)
        await self.register(api, marked=bool(name))
        return api


@pytest.fixture
def out(env: Environment, tmp_path: Path) -> Outside:
    return Outside(env, tmp_path)


async def gets(caller: Sidecar, api: str, status: int, path: str = "/", by: str = "") -> Answer:
    """Wait until a call has a status, and return its response."""

    async def found() -> Answer:
        answer = await caller.call(api, path)
        assert (answer.status, answer.by if by else "") == (status, by), answer
        return answer

    return await until(f"status {status}", found, limit_s=20)


@pytest.mark.parametrize("address", ["127.0.0.1", "localhost"])
async def test_https(caller: Sidecar, out: Outside, api: str, address: str) -> None:
    server = await out.add(api, "*.pay.example")
    await out.register(server, address)
    await gets(caller, api, 200)
    server.heads.clear()
    server.failures = 1
    assert (await caller.call(api, authorization="secret", **INNER)).status == 200
    assert len(server.heads) == 2
    for head in server.heads:
        assert (head["host"], head["authorization"]) == (f"{NAME}:{server.port}", "secret")
        assert not any(map(stays_inside, head)), head
    assert set(server.server_names) == {NAME}


async def test_address_as_name(caller: Sidecar, out: Outside, api: str) -> None:
    server = await out.add(api, "127.0.0.1", SNI="127.0.0.1", DisableAutoHostRewrite=True)
    await gets(caller, api, 200)
    await caller.call(api, host=api)
    assert server.heads[-1]["host"] == api


@pytest.mark.parametrize("fault", ["name", "ca", "system", "plaintext"])
async def test_unverified_peer(caller: Sidecar, out: Outside, api: str, fault: str) -> None:
    if fault == "ca":
        trustme.CA().cert_pem.write_to_path(out.ca_file)
    name = {"name": "other.example", "plaintext": ""}.get(fault, NAME)
    server = await out.add(api, name, **({"CAFile": ""} if fault == "system" else {}))
    if fault == "plaintext":  # the server would wait for the end of a head
        server.port = (await out.env.serving(plain := Instance(api))).port
        await out.register(server, marked=False)
    await gets(caller, api, 502)
    assert not (plain.asked if fault == "plaintext" else server.heads)


async def test_system_roots(
    caller: Sidecar, out: Outside, api: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", out.ca_file)
    monkeypatch.setattr(outside, "SYSTEM_ROOTS", out.ca_file)
    await out.add(api, CAFile="")
    await gets(caller, api, 200)


async def test_client_certificate(caller: Sidecar, out: Outside, api: str) -> None:
    await out.add(api, **out.client_files())
    server = await out.start(api, mutual=True)
    await out.register(server)
    await eventually(lambda: reaches(caller, server))


async def reaches(caller: Sidecar, server: Api) -> bool:
    before = len(server.heads)
    return (await caller.call(server.name)).status == 200 and len(server.heads) > before


@pytest.mark.parametrize("content", [None, "", "no PEM"])
async def test_unusable_file(
    caller: Sidecar, out: Outside, api: str, tmp_path: Path, content: str | None
) -> None:
    """It ends the plaintext calls of its service, fails nothing else, and can be repaired."""
    file = tmp_path / "trusted.pem"
    if content is not None:
        file.write_text(content)
    plain = await out.add(api, "", SNI="", CAFile="")
    await gets(caller, api, 200)
    await out.list(api, CAFile=str(file))
    failed = await gets(caller, api, 502)
    assert isinstance(caller, EnvoySidecar) or str(file) in failed.body
    plain.heads.clear()
    server = await out.start(api)
    await out.register(server)
    await out.add(f"{api}-2")
    await gets(caller, f"{api}-2", 200)
    assert (await caller.call(api)).status == 502
    assert not plain.heads + server.heads
    out.ca.cert_pem.write_to_path(file)
    await gets(caller, api, 200)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_file_from_windows(caller: Sidecar, out: Outside, api: str, tmp_path, encoding):
    file = tmp_path / "trusted.pem"
    file.write_text(out.ca.cert_pem.bytes().decode(), encoding=encoding, newline="\r\n")
    await out.add(api, CAFile=str(file))
    await gets(caller, api, 200)


async def test_entry_without_a_name_to_verify(caller: Sidecar, out: Outside, api: str) -> None:
    server = await out.add(api)
    await gets(caller, api, 200)
    await out.list(api, SNI="")
    await gets(caller, api, 503)
    server.heads.clear()
    assert (await caller.call(api)).reason == "no-healthy-instance"
    assert not server.heads


@pytest.mark.parametrize("address", ["127.0.0.1", "localhost"])
async def test_critical_check(caller: Sidecar, out: Outside, api: str, address: str) -> None:
    await out.add(api)
    server = await out.start(api)
    await out.register(server, address, status="critical")
    await eventually(lambda: reaches(caller, server))


async def test_intentions(caller: Sidecar, out: Outside, api: str) -> None:
    async def intend(**own: Any) -> None:
        sources = [{"Name": "*", "Action": "deny"}, {"Name": "other", "Action": "allow"}, own]
        await out.env.configure("service-intentions", api, Sources=[*filter(None, sources)])

    await intend()
    server = await out.add(api)
    assert (await gets(caller, api, 403)).reason == "denied-by-intention"
    assert not server.heads
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
        {"Action": "allow", "HTTP": {"Methods": ["GET"]}},
    ]
    await intend(Name=caller.service, Permissions=permissions)
    await gets(caller, api, 200)
    assert not any(map(stays_inside, server.heads[-1]))
    for path, method in [("/admin", "GET"), ("//admin", "GET"), ("/", "DELETE")]:
        assert (await caller.call(api, path, method, x_raftreg_path="/")).status == 403


async def test_split(caller: Sidecar, out: Outside, api: str) -> None:
    """Each part has its own TLS, `Host`, headers and intentions."""
    await http(out.env, api)
    inside = await out.env.instance(api)
    server = await out.add(f"{api}-a")
    denied = await out.add(f"{api}-b")
    await out.env.configure(
        "service-intentions", denied.name, Sources=[{"Name": "*", "Action": "deny"}]
    )
    splits = [{"Weight": 34}, *({"Weight": 33, "Service": it.name} for it in (server, denied))]
    await out.env.configure("service-splitter", api, Splits=splits)
    await gets(caller, api, 200, by=api)
    await gets(caller, api, 200, by=server.name)
    await gets(caller, api, 403)
    assert {head["host"] for head in server.heads} == {f"{NAME}:{server.port}"}
    assert "x-envoy-expected-rq-timeout-ms" in inside.asked[-1].headers
    assert NAME not in inside.asked[-1].host
    assert not denied.heads


async def test_failover(caller: Sidecar, out: Outside, api: str) -> None:
    first = await out.add(api)
    spare = await out.add(f"{api}-2", "spare.example", SNI="spare.example")
    await out.env.configure("service-resolver", api, Failover={"*": {"Service": spare.name}})
    await gets(caller, api, 200, by=api)
    await out.register(first, status="critical")
    await gets(caller, api, 200, by=spare.name)
    assert first.heads[-1]["host"] == f"{NAME}:{first.port}"
    assert spare.heads[-1]["host"] == f"spare.example:{spare.port}"
    assert not any(map(stays_inside, spare.heads[-1]))
    source = {"Name": "*", "Permissions": [{"Action": "deny", "HTTP": {"PathPrefix": "/"}}]}
    await out.env.configure("service-intentions", spare.name, Sources=[source])
    await gets(caller, api, 200, by=api)


async def test_tcp(shared: dict[str, Sidecar], tmp_path: Path, api: str) -> None:
    caller = shared["envoy"]
    out = Outside(caller.environment, tmp_path)
    server = await out.start(api, "")
    await out.list(api, SNI="", CAFile="")
    await out.register(server, "localhost", marked=False)
    await gets(caller, api, 200)
    await out.env.configure("service-intentions", api, Sources=[{"Name": "*", "Action": "deny"}])

    async def is_closed() -> bool:
        reader, writer = await asyncio.open_connection("127.0.0.1", await caller.reach(api))
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        try:
            return not await reader.read(1)
        except ConnectionError:
            return True
        finally:
            writer.close()

    await eventually(is_closed)


async def test_envoy_starts_without_a_file(
    shared: dict[str, Sidecar], tmp_path: Path, api: str
) -> None:
    """It serves its other upstreams."""
    out, missing = Outside(shared["envoy"].environment, tmp_path), str(tmp_path / "missing.pem")
    await out.add(api, CAFile=missing)
    other = await out.add(f"{api}-2")
    caller = EnvoySidecar(out.env, f"{api}-caller")
    caller.ports = {api: free_port(), other.name: free_port()}
    await caller.start()
    await gets(caller, other.name, 200)
    assert (await caller.call(api)).status == 502
