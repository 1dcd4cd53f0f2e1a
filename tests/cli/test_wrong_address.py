"""Addresses that are no address of HTTP are told at once, by name."""

import asyncio
import socket
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftreg.client.tls import TlsOptions, client_tls
from raftreg.errors import NotHttp, TlsFailed, Unreachable
from raftreg.runtime.clock import SystemClock
from raftreg_cli.listener import check_listener
from raftreg_cli.main import cli
from tests.cli.conftest import free_address
from tests.http.tls_rig import Authority, listening
from tests.server.conftest import running
from tests.support.streams import stream_server


async def _hangs_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.read(1)
    writer.close()


async def _answers(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
    writer.close()


@pytest.mark.parametrize(("port", "name"), [(8300, "Raft port"), (8600, "DNS port")])
async def test_the_port_of_another_protocol_is_named(port: int, name: str) -> None:
    """Unless HTTP is served there after all."""
    host = free_address()
    async with stream_server(_hangs_up, host, port):
        with pytest.raises(NotHttp, match=f"{host}:{port} does not speak HTTP.*{name}"):
            await check_listener([f"{host}:{port}"], 5.0)
    async with stream_server(_answers, host, port):
        await check_listener([f"{host}:{port}"], 5.0)


async def test_one_address_of_several_is_enough() -> None:
    """Without any, each is named with its reason."""
    host = free_address()
    with pytest.raises(Unreachable, match=f"{host}:1: Connection refused.*{host}:2"):
        await check_listener([f"{host}:1", f"{host}:2"], 5.0)
    with socket.create_server((host, 8500)):
        await check_listener([f"{host}:1", host], 5.0)


async def test_faults_of_tls_are_told_at_once(tmp_path: Path) -> None:
    """Without a retry until the command's time limit."""
    files = Authority(tmp_path)
    files.issue("s", "localhost")
    no_certificate = TlsOptions(ca_file=files.path("ca.pem"), server_name="localhost")
    host = free_address()
    async with listening(files.settings("s", verify_client=True), host=host, https=8501):
        for address, options, fault in (
            (f"https://{host}", TlsOptions(), "unknown CA; set RAFTREG_CACERT"),
            (host, no_certificate, "set RAFTREG_CLIENT_CERT and RAFTREG_CLIENT_KEY"),
            (f"http://{host}:8501", TlsOptions(), "write https:// instead of http://"),
        ):
            with pytest.raises(TlsFailed, match=fault):
                await check_listener([address], 5.0, client_tls(options))


async def test_consuls_variable_may_name_a_unix_socket(tmp_path: Path) -> None:
    """Commands send their requests to the socket in CONSUL_HTTP_ADDR."""
    path = tmp_path / "api.sock"
    env = {"RAFTREG_HTTP_ADDR": None, "CONSUL_HTTP_ADDR": f"unix://{path}"}
    async with running(SystemClock(), unix_socket=str(path)) as api:
        await api.json("PUT", "/v1/kv/k", data=b"by socket")
        ran = await asyncio.to_thread(CliRunner().invoke, cli, ["kv", "get", "k"], env=env)
    assert (ran.exit_code, ran.stdout) == (0, "by socket")
