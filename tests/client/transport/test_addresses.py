"""Addresses of a client: TCP, TLS and Unix sockets."""

import ssl
from pathlib import Path

import pytest
from aiohttp import web

from raftreg.client import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg.errors import ConfigurationError, Unreachable
from raftreg.listening import AppRunner
from tests.client.rigs import Server, running, says

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_a_unix_socket(tmp_path: Path) -> None:
    """`unix:///path` is an address like any other, for reads, writes and what is sent once."""
    server = Server(says(True))
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", server.handle)
    runner = AppRunner(app)
    await runner.setup()
    path = tmp_path / "api.sock"
    await web.UnixSite(runner, str(path)).start()
    try:
        async with RegistryClient([f"unix://{path}"]) as client:
            assert await client.kv.put("key", b"value")
            await client.operator.remove_peer(server_id="x")
            assert client.last_good == f"unix://{path}"
        assert [one[1] for one in server.requests] == ["/v1/kv/key", "/v1/operator/raft/peer?id=x"]
    finally:
        await runner.cleanup()
    async with RegistryClient([f"unix://{path}"], timeout_s=0.1) as client:
        with pytest.raises(Unreachable, match=r"api\.sock"):
            await client.kv.get("key")


async def test_https_where_there_is_none() -> None:
    """The reason is said in words, not as the number of a system call."""
    async with (
        running(says(True)) as server,
        RegistryClient([f"https://{server.address}"], timeout_s=2.0) as client,
    ):
        with pytest.raises(Unreachable, match="write http:// instead"):
            await client.kv.get("key")


@pytest.mark.parametrize("address", ["unix://", "unix:// "])
def test_a_unix_socket_has_a_path(address: str) -> None:
    """An address without one is refused at once."""
    with pytest.raises(ConfigurationError):
        RegistryClient([address])


def test_a_private_authority_needs_no_key_usage() -> None:
    """Python 3.13 asks for that extension by default, and plain authorities don't have it."""
    context = TlsOptions().context()
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
    assert context.verify_mode is ssl.CERT_REQUIRED
