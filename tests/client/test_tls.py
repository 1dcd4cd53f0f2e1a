"""TLS of the client: its environment, and the errors for common mistakes."""

import asyncio
import datetime
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from raftreg.client import RegistryClient, TlsOptions
from raftreg.client.retry import base_url
from raftreg.client.sync import RegistryClient as BlockingClient
from raftreg.client.tls import ClientTls, client_tls
from raftreg.client.transport.request import failure_of
from raftreg.config.certificates import client_context
from raftreg.dataplane.agent_client import AgentClient
from raftreg.errors import ConfigurationError, ConnectionLost, RaftregError, TlsFailed, Unreachable
from tests.http.tls_rig import Authority, listening


@pytest.fixture
def files(tmp_path: Path) -> Authority:
    """Return a directory with a CA."""
    return Authority(tmp_path)


async def _true(request: web.Request) -> web.Response:
    del request
    return web.json_response(True)


@asynccontextmanager
async def serving(files: Authority, file: str, **tls: Any) -> AsyncIterator[str]:
    """Run a server with a certificate; gives "127.0.0.1:port"."""
    async with listening(files.settings(file, **tls), answer=_true) as listener:
        yield f"127.0.0.1:{listener.https_port}"


async def fault(address: str, tls: TlsOptions | ClientTls | None = None) -> str:
    """Return the text of the error for a write."""
    async with RegistryClient([address], timeout_s=40.0, connect_timeout_s=40.0, tls=tls) as client:
        with pytest.raises(Unreachable) as error:
            await client.request("PUT", "/v1/kv/a", data=b"b", repeat_s=0)
    assert not error.value.may_have_taken_effect
    return error.value.message


async def test_the_environment_counts(files: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    """For all clients; the names with RAFTREG_ win."""
    files.issue("client", "client")
    files.issue("s", "server.dc1.consul")
    for name, value in {
        "CONSUL_HTTP_SSL": "true",
        "CONSUL_CACERT": "/none",
        "RAFTREG_CACERT": files.path("ca.pem"),
        "CONSUL_CLIENT_CERT": files.path("client.pem"),
        "RAFTREG_CLIENT_KEY": files.path("client.key"),
        "CONSUL_TLS_SERVER_NAME": "server.dc1.consul",
    }.items():
        monkeypatch.setenv(name, value)
    async with serving(files, "s", verify_client=True) as address:
        async with RegistryClient([address]) as client:
            assert await client.kv.put("a", b"b")
        async with AgentClient(address) as agent:
            assert agent.address.startswith("https://")
            assert (await agent.ask("GET", "/v1/x")).json() is True
        monkeypatch.setenv("RAFTREG_HTTP_SSL", "0")
        with BlockingClient(address, timeout_s=1) as blocking, pytest.raises(RaftregError):
            await asyncio.to_thread(blocking.kv.put, "a", b"b")
    monkeypatch.setenv("RAFTREG_HTTP_SSL_VERIFY", "maybe")
    with pytest.raises(ConfigurationError, match="RAFTREG_HTTP_SSL_VERIFY is 'maybe'"):
        RegistryClient([address])


async def test_each_mistake_is_told_with_its_remedy(files: Authority) -> None:
    """The text names the server, the fault and the variable."""
    trusting = TlsOptions(ca_file=files.path("ca.pem"))
    files.issue("s", "server.dc1.consul")
    files.issue("c", "client")
    files.issue("old", "127.0.0.1", not_after=datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC))
    async with serving(files, "s", verify_client=True) as address:
        prefix = f"can't verify the certificate of {address}:"
        assert await fault(address, TlsOptions()) == f"{prefix} unknown CA; set RAFTREG_CACERT"
        text = await fault(address, trusting)
        assert text.startswith(f"{prefix} it is not for '127.0.0.1'; set RAFTREG_TLS_SERVER_NAME")
        named = TlsOptions(ca_file=files.path("ca.pem"), server_name="server.dc1.consul")
        assert "set RAFTREG_CLIENT_CERT and RAFTREG_CLIENT_KEY" in await fault(address, named)
        certificate, key = files.path("c.pem"), files.path("c.key")
        unchecked = TlsOptions(verify=False, client_cert=certificate, client_key=key)
        async with RegistryClient([address], tls=unchecked) as client:
            assert await client.kv.put("a", b"b")
    async with serving(files, "old") as address:
        assert (await fault(address, trusting)).endswith(": it has expired")


async def test_a_server_of_this_datacenter_needs_no_further_name(files: Authority) -> None:
    """Agents accept the address and the name of the role, and no other one."""

    def context(name: str) -> ssl.SSLContext:
        return client_context(ca_file=files.path("ca.pem"), further_names=[name])

    files.issue("s", "server.dc1.consul", "*.corp.example")
    async with serving(files, "s") as address:
        right = ClientTls(enabled=True, context=lambda: context("Server.dc1.consul"))
        async with RegistryClient([address], tls=right) as client:
            assert await client.kv.put("a", b"b")
        other = ClientTls(enabled=True, context=lambda: context("server.dc2.consul"))
        text = await fault(address, other)
        assert "it is for server.dc1.consul, *.corp.example, and for none of 127.0.0.1" in text
        wild = ClientTls(enabled=True, context=lambda: context("a.corp.example"))
        async with RegistryClient([address], tls=wild) as client:
            assert await client.kv.put("a", b"b")
        assert "for none of" in await fault(
            address, ClientTls(enabled=True, context=lambda: context("a.b.corp.example"))
        )


def test_https_has_a_port_of_its_own() -> None:
    """By custom."""
    assert base_url("a") == "http://a:8500"
    assert base_url("a", tls=True) == base_url("https://a") == "https://a:8501"
    assert base_url("http://a", tls=True) == "http://a:8500"


@pytest.mark.parametrize(
    ("address", "tls", "url"),
    [
        ("https://a", None, "https://a:8500"),
        ("a", ssl.create_default_context(), "https://a:8500"),  # noqa: TID251
        ("a", TlsOptions(enabled=True), "https://a:8501"),
        ("https://a", TlsOptions(enabled=True), "https://a:8501"),
    ],
)
async def test_only_tls_options_change_the_default_port(address, tls, url) -> None:
    """Other programs reach a proxy that speaks HTTPS at port 8500."""
    async with RegistryClient([address], tls=tls) as client:
        assert client._pool.order(0.0) == [url]


def test_a_directory_of_authorities(files: Authority) -> None:
    """Each file in it counts; it needs no `openssl rehash`."""
    assert TlsOptions(ca_path=str(files.folder)).context().cert_store_stats()["x509_ca"] == 1
    (files.folder / "empty").mkdir()
    with pytest.raises(ConfigurationError, match="has no CA certificates"):
        TlsOptions(ca_path=str(files.folder / "empty")).context()
    with pytest.raises(ConfigurationError, match=r"can't read /none/x\.pem: No such file"):
        TlsOptions(ca_file="/none/x.pem").context()


async def test_a_server_in_this_process_needs_no_port(files: Authority) -> None:
    """Neither plain HTTP nor a valid certificate; and a closed one is unreachable."""
    files.issue("s", "other.example")
    async with listening(files.settings("s", verify_client=True), answer=_true) as listener:
        client = RegistryClient(["http://localhost"], dial=listener.connect, timeout_s=3.0)
        async with client:
            assert await client.kv.put("a", b"b")
            await client.operator.remove_peer(server_id="x")  # sent once, by another session
    with pytest.raises(Unreachable, match="connection refused"):
        await client.kv.get("a")
    await client.close()


async def test_a_client_reads_its_files_again(files: Authority) -> None:
    """Sidecars run longer than their certificates. A broken file does not replace a good one."""
    files.issue("s", "127.0.0.1")
    files.issue("c", "first")
    options = TlsOptions(
        ca_file=files.path("ca.pem"),
        client_cert=files.path("c.pem"),
        client_key=files.path("c.key"),
    )
    tls = client_tls(options)
    before = tls.context()
    assert tls.context() is before
    (files.folder / "c.pem").write_text("broken")
    assert tls.context() is before
    files.issue("c", "second")
    assert tls.context() is not before


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("[SSL: TLSV13_ALERT_CERTIFICATE_REQUIRED] tlsv13 alert certificate required", TlsFailed),
        ("[SSL: DECRYPTION_FAILED_OR_BAD_RECORD_MAC] bad record mac", ConnectionLost),
        ("Connection reset by peer", ConnectionLost),
    ],
)
def test_only_a_refused_handshake_is_certain_to_have_no_effect(text: str, kind: type) -> None:
    """Any other error of TLS may come after the server has carried out the request."""
    error = OSError(1, text)
    assert type(failure_of(error, "https://a:8501", client_tls(TlsOptions()))) is kind


@pytest.mark.parametrize("address", ["https://me:s3cret@a", "me:s3cret@a:1", "http://me:s3cret/@a"])
def test_a_refused_address_is_shown_without_its_password(address: str) -> None:
    with pytest.raises(ConfigurationError, match="@a") as raised:
        base_url(address)
    assert "s3cret" not in raised.value.message
