"""TLS servers outside the mesh, as `openssl s_server` plays them, with the status of a call."""

import asyncio
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

from tests.support.ports import free_port
from tests.support.tools import find


class TlsServer(NamedTuple):
    """A row of the table.

    Attributes:
        key: Kind of the server's key, for `openssl req -newkey`.
        options: Options of `openssl s_server`.
        status: Status of a call.
        envoy: The status with Envoy, if docs/reference/envoy.md lists a difference.
        renegotiates: The server asks for a client certificate after each request.
    """

    key: str
    options: str = ""
    status: int = 200
    envoy: int = 0
    renegotiates: bool = False


P256, P384, P521 = (f"ec -pkeyopt ec_paramgen_curve:P-{bits}" for bits in (256, 384, 521))
RSA = "rsa:2048"
SERVERS = {
    "only P-384": TlsServer(P256, "-groups P-384"),
    "only P-521": TlsServer(P256, "-groups P-521"),
    "key P-384, TLS 1.2": TlsServer(P384, "-tls1_2"),
    "key P-521": TlsServer(P521),
    "key P-521, TLS 1.2": TlsServer(P521, "-tls1_2"),
    "key Ed25519": TlsServer("ed25519"),
    "key RSA": TlsServer(RSA),
    "key RSA, TLS 1.2": TlsServer(RSA, "-tls1_2 -sigalgs RSA+SHA256"),
    "only ChaCha20": TlsServer(P256, "-tls1_2 -cipher ECDHE+CHACHA20"),
    "only AES-256": TlsServer(P256, "-tls1_2 -cipher ECDHE-ECDSA-AES256-GCM-SHA384"),
    "only CBC": TlsServer(RSA, "-tls1_2 -cipher ECDHE-RSA-AES128-SHA256"),
    "only CBC with SHA-384": TlsServer(RSA, "-tls1_2 -cipher ECDHE-RSA-AES256-SHA384", envoy=502),
    "only CBC with SHA-1": TlsServer(RSA, "-tls1_2 -cipher ECDHE-RSA-AES128-SHA", 502),
    "no forward secrecy": TlsServer(RSA, "-tls1_2 -cipher AES128-GCM-SHA256", 502),
    "TLS 1.1": TlsServer(P256, "-tls1_1 -cipher DEFAULT@SECLEVEL=0", 502),
    "renegotiation": TlsServer(P256, "-tls1_2 -no_resumption_on_reneg", renegotiates=True),
}


@asynccontextmanager
async def tls_server(row: TlsServer, name: str, folder: Path) -> AsyncIterator[int]:
    """Run a server for a name, with the CA in `ca.pem` and `ca.key` of a folder; yield its port."""
    openssl, port = find("openssl"), free_port()

    async def start(arguments: str) -> Process:
        return await asyncio.create_subprocess_exec(
            openssl, *arguments.split(), cwd=folder, stdin=PIPE, stdout=PIPE, stderr=STDOUT
        )

    issuing = await start(
        f"req -x509 -newkey {row.key} -noenc -subj /CN={name} -addext subjectAltName=DNS:{name} "
        "-addext basicConstraints=CA:FALSE -CA ca.pem -CAkey ca.key -keyout s.key -out s.pem"
    )
    output, _ = await issuing.communicate()
    assert issuing.returncode == 0, output
    server = await start(
        f"s_server -accept 127.0.0.1:{port} -cert s.pem -key s.key -CAfile ca.pem {row.options} "
        + ("-state" if row.renegotiates else "-www")
    )
    assert server.stdout
    await server.stdout.readuntil(b"ACCEPT")
    try:
        async with asyncio.TaskGroup() as tasks:
            responding = tasks.create_task(_renegotiate(server))
            yield port
            responding.cancel()
    finally:
        server.terminate()
        await server.communicate()


async def _renegotiate(server: Process) -> None:
    """Respond to each request that the server prints, once the client has sent a certificate."""
    assert server.stdin
    assert server.stdout
    while True:
        await server.stdout.readuntil(b"GET / ")
        server.stdin.write(b"R\n")
        await server.stdout.readuntil(b"read certificate verify")
        await server.stdout.readuntil(b"write finished")
        server.stdin.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
