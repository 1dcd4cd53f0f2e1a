"""Probes of services that are not as a textbook has them, and of newer kinds."""

import asyncio
import datetime
import gzip
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path

import grpc
import pytest
import trustme
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from raftreg.listening import AppRunner
from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckKind
from raftreg_agent.checks import h2ping
from raftreg_agent.checks.docker import DockerRunner
from raftreg_agent.checks.grpc import GrpcRunner
from raftreg_agent.checks.h2ping import H2PingRunner
from raftreg_agent.checks.http import HttpRunner
from raftreg_agent.checks.os_service import OsServiceRunner
from raftreg_agent.checks.tcp import TcpRunner
from tests.agent.checks.test_runners import GrpcHealth, check, http_server
from tests.support.streams import stream_server

PASSING, WARNING, CRITICAL = Status.PASSING, Status.WARNING, Status.CRITICAL


@asynccontextmanager
async def raw_server(answer: bytes, *, close: bool = True) -> AsyncIterator[str]:
    """Run a server that sends these bytes to every request."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(answer)
        if not close:
            await reader.read()
        writer.close()

    async with stream_server(serve) as port:
        yield f"http://127.0.0.1:{port}/"


OK = b"HTTP/1.1 200 OK\r\n"


@pytest.mark.parametrize(
    ("answer", "output"),
    [
        (OK + b"X: " + b"a" * 20_000 + b"\r\nContent-Length: 2\r\n\r\nhi", "hi"),
        (OK + b"Content-Length: 2\r\nContent-Length: 2\r\n\r\nhi", "hi"),
        (OK + b"Content-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n", "hi"),
        (OK + b"Content-Length: 20\r\n\r\nhi", "hi"),
        (OK + b"Transfer-Encoding: chunked\r\n\r\n1;a=b\r\nh\r\n1\r\ni\r\n0\r\n\r\n", "hi"),
        (OK + b"Transfer-Encoding: chunked\r\n\r\n9\r\nhi", "hi"),
        (OK + b"Transfer-Encoding: chunked\r\n\r\nzz\r\nhi", ""),
        (OK + b"a line without a colon\r\n\r\nhi", "hi"),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 2\r\n\r\nhi", "hi"),
        (b"HTTP/1.0 200 OK\n\nhi", "hi"),
        (b"HTTP/1.1 204\r\nContent-Length: 2\r\n\r\nhi", ""),
    ],
)
async def test_the_status_of_an_odd_answer_counts(answer: bytes, output: str) -> None:
    """Faults in the rest of the response do not make a service critical."""
    async with raw_server(answer) as url:
        result = await HttpRunner().run(check(CheckKind.HTTP, url=url))
    assert result.status is PASSING
    assert result.output.endswith(f"Output: {output}")


@pytest.mark.parametrize("answer", [b"", b"SSH-2.0-OpenSSH_9.9\r\n", b"HTTP/1.1 fine\r\n\r\n"])
async def test_what_is_no_http_is_critical(answer: bytes) -> None:
    """The output names the reason."""
    async with raw_server(answer) as url:
        result = await HttpRunner().run(check(CheckKind.HTTP, url=url))
    assert result.status is CRITICAL
    assert "answer" in result.output


async def test_a_body_that_never_ends_costs_no_passing_check() -> None:
    """The status was there in time."""
    async with raw_server(OK + b"Content-Length: 20\r\n\r\nhi", close=False) as url:
        result = await HttpRunner().run(check(CheckKind.HTTP, url=url, timeout_s=2.0))
    assert (result.status, result.output[-2:]) == (PASSING, "hi")


@pytest.mark.parametrize(
    ("encoding", "body", "shown"),
    [
        ("gzip", gzip.compress(b"all is well", mtime=0), "all is well"),
        ("br", b"\x0b\x05\x80", "(3 bytes, compressed: br)"),
        ("gzip", b"all is well", "(11 bytes, compressed: gzip)"),
    ],
)
async def test_the_output_of_a_service_that_compresses_is_text(
    encoding: str, body: bytes, shown: str
) -> None:
    """It is asked not to, and unpacked where it does."""
    asked: list[str] = []

    async def handler(request: web.Request) -> web.Response:
        asked.append(request.headers["Accept-Encoding"] + request.headers["User-Agent"])
        return web.Response(body=body, headers={"Content-Encoding": encoding})

    async with http_server(handler) as address:
        result = await HttpRunner().run(check(CheckKind.HTTP, url=f"http://{address}/"))
    assert result.output.endswith(f"Output: {shown}")
    assert asked == ["identity" + "Consul Health Check"]


async def test_redirects_are_followed_as_browsers_do() -> None:
    """GET after 302, the same method after 307, none at all where the definition says so."""
    seen: list[tuple[str, str, bytes]] = []

    async def handler(request: web.Request) -> web.Response:
        seen.append((request.method, request.path, await request.read()))
        if request.path != "/end":
            status = int(request.path[1:])
            return web.Response(status=status, headers={"Location": "end"})
        return web.Response()

    async with http_server(handler) as address:
        for status in (302, 307):
            post = check(
                CheckKind.HTTP, url=f"http://{address}/{status}", method="post", body="ping"
            )
            assert (await HttpRunner().run(post)).status is PASSING
        stay = check(CheckKind.HTTP, url=f"http://{address}/302", follow_redirects=False)
        assert (await HttpRunner().run(stay)).status is CRITICAL
    assert seen == [
        ("POST", "/302", b"ping"),
        ("GET", "/end", b""),
        ("POST", "/307", b"ping"),
        ("POST", "/end", b"ping"),
        ("GET", "/302", b""),
    ]


async def test_an_ipv4_address_in_brackets_is_asked() -> None:
    """Programs put every address in brackets, and Go's client takes it."""
    async with raw_server(OK + b"\r\n") as url:
        odd = url.replace("127.0.0.1", "[127.0.0.1]")
        assert (await HttpRunner().run(check(CheckKind.HTTP, url=odd))).status is PASSING


async def test_a_url_without_its_scheme_is_critical_with_the_right_spelling() -> None:
    """The reason was empty, which helps nobody."""
    result = await HttpRunner().run(check(CheckKind.HTTP, url="127.0.0.1:7070/health"))
    assert result.status is CRITICAL
    assert "did you mean http://127.0.0.1:7070/health" in result.output


def certificate(
    name: str, issuer: tuple[x509.Certificate, ec.EllipticCurvePrivateKey] | None, *names: str
) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Create a certificate like `openssl req -x509`, without keyUsage.

    Args:
        name: Common name.
        issuer: Certificate authority that signs it; None creates an authority.
        names: DNS names besides 127.0.0.1.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.UTC)
    hosts = [x509.IPAddress(ip_address("127.0.0.1")), *map(x509.DNSName, names)]
    signer = issuer[1] if issuer else key
    built = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer[0].subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=issuer is None, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName(hosts), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    return built.sign(signer, hashes.SHA256()), key


@pytest.fixture
def plain_authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """Return the TLS context of a server whose authority is trusted here and has no keyUsage."""
    authority = certificate("plain", None)
    leaf, key = certificate("leaf", authority, "web.example")
    trusted, served = tmp_path / "ca.pem", tmp_path / "leaf.pem"
    trusted.write_bytes(authority[0].public_bytes(Encoding.PEM))
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    served.write_bytes(secret + leaf.public_bytes(Encoding.PEM))
    monkeypatch.setenv("SSL_CERT_FILE", str(trusted))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(served)
    tls.set_alpn_protocols(["h2"])
    return tls


async def test_a_plain_private_authority_is_trusted(plain_authority: ssl.SSLContext) -> None:
    """Python 3.13 is stricter by default."""

    async def handler(request: web.Request) -> web.Response:
        return web.Response()

    async with http_server(handler, plain_authority) as address:
        url = f"https://{address}/"
        assert (await HttpRunner().run(check(CheckKind.HTTP, url=url))).status is PASSING
        tcp = check(CheckKind.TCP, tcp=address, tcp_tls=True)
        assert (await TcpRunner().run(tcp)).output == f"TCP+TLS connect {address}: Success"
        named = check(CheckKind.TCP, tcp=address, tcp_tls=True, tls_server_name="other.example")
        assert (await TcpRunner().run(named)).status is CRITICAL


@asynccontextmanager
async def h2_server(*answers: bytes, tls: ssl.SSLContext | None = None) -> AsyncIterator[str]:
    """Run a server that answers an HTTP/2 ping, or sends `answers` instead."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert await reader.readexactly(len(h2ping.PREFACE)) == h2ping.PREFACE
        writer.write(h2ping.frame(h2ping.SETTINGS))
        while head := await reader.read(9):
            payload = await reader.readexactly(int.from_bytes(head[:3]))
            if head[3] == h2ping.PING:
                right = h2ping.frame(h2ping.PING, h2ping.ACK, payload)
                writer.write(b"".join(answers) or right)
        writer.close()

    async with stream_server(serve, tls=tls) as port:
        yield f"127.0.0.1:{port}"


async def test_an_h2_ping_passes_when_it_is_answered(plain_authority: ssl.SSLContext) -> None:
    """With TLS and without."""
    async with h2_server(tls=plain_authority) as address:
        assert (await H2PingRunner().run(check(CheckKind.H2PING, h2ping=address))).status is PASSING
    async with h2_server() as address:
        plain = check(CheckKind.H2PING, h2ping=address, h2ping_tls=False)
        assert (await H2PingRunner().run(plain)).status is PASSING


async def test_a_real_http2_server_answers_a_ping() -> None:
    """The server is gRPC's reference implementation."""
    server = grpc.aio.server()
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    plain = check(CheckKind.H2PING, h2ping=f"127.0.0.1:{port}", h2ping_tls=False, timeout_s=5.0)
    result = await H2PingRunner().run(plain)
    await server.stop(None)
    assert result.status is PASSING


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (h2ping.frame(h2ping.GOAWAY, 0, bytes(7) + b"\x0b"), "refused with error code 11"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak HTTP/2"),
        (h2ping.frame(h2ping.PING, h2ping.ACK, b"another."), "no answer in"),
    ],
)
async def test_an_h2_ping_that_is_not_answered_is_critical(answer: bytes, reason: str) -> None:
    """The output says what came instead."""
    async with h2_server(answer) as address:
        plain = check(CheckKind.H2PING, h2ping=address, h2ping_tls=False, timeout_s=2.0)
        result = await H2PingRunner().run(plain)
    assert result.status is CRITICAL
    assert reason in result.output


async def test_a_grpc_check_verifies_unless_told_not_to() -> None:
    """TLSSkipVerify takes a certificate of an unknown authority."""
    issued = trustme.CA().issue_cert("somewhere.example")
    pair = (issued.private_key_pem.bytes(), issued.cert_chain_pems[0].bytes())
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((GrpcHealth(),))
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
    await server.start()
    results = []
    for skip in (False, True):
        for name in ("web", "down"):
            definition = check(
                CheckKind.GRPC,
                grpc=f"127.0.0.1:{port}/{name}",
                grpc_tls=True,
                tls_skip_verify=skip,
            )
            results.append(await GrpcRunner().run(definition))
    await server.stop(None)
    assert [result.status for result in results] == [CRITICAL, CRITICAL, PASSING, CRITICAL]
    assert "certificate" in results[0].output
    assert "_ssl.c" not in results[0].output
    assert "NOT_SERVING" in results[3].output


def systemctl(folder: Path, answer: str, code: int = 0) -> None:
    """Install a `systemctl` that prints this output for `nginx`."""
    program = folder / "systemctl"
    program.write_text(f'#!/bin/sh\n[ "$4" = nginx ] && printf "{answer}"\nexit {code}\n')
    program.chmod(0o755)


@pytest.mark.parametrize(
    ("answer", "code", "status", "output"),
    [
        (
            "LoadState=loaded\\nActiveState=active\\nSubState=running\\n",
            0,
            PASSING,
            "is active (ru",
        ),
        ("LoadState=loaded\\nActiveState=activating\\nSubState=start\\n", 0, WARNING, "activating"),
        ("LoadState=loaded\\nActiveState=failed\\nSubState=failed\\n", 0, CRITICAL, "is failed"),
        ("LoadState=not-found\\nActiveState=inactive\\n", 0, CRITICAL, "does not exist"),
        ("System has not been booted with systemd\\n", 1, CRITICAL, "not been booted"),
    ],
)
async def test_systemd_is_asked_for_a_service(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    answer: str,
    code: int,
    status: Status,
    output: str,
) -> None:
    """A unit on its way is a warning."""
    systemctl(tmp_path, answer, code)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    result = await OsServiceRunner().run(check(CheckKind.OS_SERVICE, os_service="nginx"))
    assert result.status is status
    assert output in result.output


async def test_a_host_without_systemd_says_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check is critical with the reason."""
    monkeypatch.setenv("PATH", str(tmp_path))
    result = await OsServiceRunner().run(check(CheckKind.OS_SERVICE, os_service="nginx"))
    assert result.status is CRITICAL
    assert "systemctl: no such file" in result.output


@asynccontextmanager
async def docker(folder: Path, code: int) -> AsyncIterator[str]:
    """Run a small stand-in for Docker's API with one container; yield `DOCKER_HOST`."""

    async def create(request: web.Request) -> web.Response:
        if request.match_info["id"] != "c1":
            return web.json_response({"message": "No such container: gone"}, status=404)
        assert (await request.json())["Cmd"] == ["/bin/check", "a b"]
        return web.json_response({"Id": "e1"}, status=201)

    async def start(request: web.Request) -> web.Response:
        assert await request.json() == {"Detach": False, "Tty": False}
        parts = [(1, b"out\n"), (2, b"err\n")]
        frames = [bytes((at, 0, 0, 0)) + len(text).to_bytes(4) + text for at, text in parts]
        return web.Response(body=b"".join(frames))

    async def inspect(request: web.Request) -> web.Response:
        return web.Response(body=json.dumps({"ExitCode": code, "Running": False}))

    app = web.Application()
    app.router.add_post("/containers/{id}/exec", create)
    app.router.add_post("/exec/e1/start", start)
    app.router.add_get("/exec/e1/json", inspect)
    runner = AppRunner(app)
    await runner.setup()
    path = folder / "docker.sock"
    await web.UnixSite(runner, str(path)).start()
    try:
        yield f"unix://{path}"
    finally:
        await runner.cleanup()


@pytest.mark.parametrize(("code", "status"), [(0, PASSING), (1, WARNING), (2, CRITICAL)])
async def test_a_docker_check_runs_a_program_in_a_container(
    tmp_path: Path, code: int, status: Status
) -> None:
    """Its exit status decides, as for scripts."""
    definition = check(CheckKind.DOCKER, container_id="c1", args=("/bin/check", "a b"))
    async with docker(tmp_path, code) as host:
        runner = DockerRunner(allowed=True, environ={"DOCKER_HOST": host})
        result = await runner.run(definition)
    assert (result.status, result.output) == (status, "out\nerr\n")


async def test_a_docker_check_that_can_not_run_says_why(tmp_path: Path) -> None:
    """No such container, no Docker, or no permission."""
    definition = check(CheckKind.DOCKER, container_id="gone", args=("/bin/check",))
    async with docker(tmp_path, 0) as host:
        environ = {"DOCKER_HOST": host}
        gone = await DockerRunner(allowed=True, environ=environ).run(definition)
        refused = await DockerRunner(allowed=False, environ=environ).run(definition)
    absent = {"DOCKER_HOST": f"unix://{tmp_path}/none.sock"}
    nobody = await DockerRunner(allowed=True, environ=absent).run(definition)
    assert {gone.status, refused.status, nobody.status} == {CRITICAL}
    assert "No such container" in gone.output
    assert "--enable-script-checks" in refused.output
    assert "no such file or directory" in nobody.output
