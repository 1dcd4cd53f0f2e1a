"""The HTTPS port on real sockets: fast path, handshakes, new certificates."""

import asyncio
import datetime
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from raftreg.errors import ConfigurationError
from raftreg.http.fastpath import https
from raftreg.runtime.clock import ManualClock
from raftreg.tls import reloading as certificates
from raftreg.tls.reloading import CertificateFiles
from tests.http.tls_rig import Authority, listening

DAY_S = 86_400


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    """Return an authority that has made the certificate of a server."""
    made = Authority(tmp_path)
    made.issue("server", "127.0.0.1", "server.dc1.consul")
    return made


async def talk(port: int, tls: ssl.SSLContext | None, *requests: bytes) -> bytes:
    """Send requests on one connection, and read until the server closes it."""
    name = "127.0.0.1" if tls else None
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls, server_hostname=name)
    writer.writelines(requests)
    try:
        return await reader.read()
    finally:
        writer.transport.abort()  # `close` may outlast the test


def _request(line: str, body: bytes = b"", *, last: bool = True) -> bytes:
    close = "Connection: close\r\n" if last else ""
    head = f"{line} HTTP/1.1\r\nHost: rebound.example\r\n{close}Content-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


@pytest.mark.parametrize("fast_path", [True, False])
async def test_both_ways_to_answer_work_over_tls(authority: Authority, fast_path: bool) -> None:
    """`Host` is not checked: a browser shows no page under a name that the certificate lacks."""
    body = bytes(3_000_000)
    async with listening(authority.settings(), fast_path=fast_path) as listener:
        assert listener.port == -1
        answers = await talk(
            listener.https_port,
            authority.client(),
            _request("GET /hot", last=False),
            _request("PUT /slow", body, last=False),
            _request("GET /hot"),
        )
    assert answers.count(b" 200 OK") == 3
    assert b"https 3000000" in answers
    assert answers.count(b"\r\n\r\nfast") == (1 if fast_path else 0)


async def test_http_1_1_is_agreed_on(authority: Authority) -> None:
    """A client that also offers HTTP/2 gets 1.1, with TLS 1.2 or 1.3."""
    async with listening(authority.settings()) as listener:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            client = authority.client()
            client.set_alpn_protocols(["h2", "http/1.1"])
            client.maximum_version = version
            _, writer = await asyncio.open_connection("127.0.0.1", listener.https_port, ssl=client)
            assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == "http/1.1"
            writer.transport.abort()


async def test_plain_http_gets_an_explanation(authority: Authority) -> None:
    """Plain HTTP is answered on its own port only."""
    async with listening(authority.settings(), port=0) as listener:
        answer = await talk(listener.https_port, None, _request("GET /hot"))
        assert answer.startswith(b"HTTP/1.1 400 ")
        assert b"write https:// instead of http://" in answer
        assert b" 200 " in await talk(
            listener.port, None, _request("GET /hot").replace(b"rebound.example", b"a")
        )


async def test_a_silent_client_is_disconnected(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its connection counts against the limits until then."""
    monkeypatch.setattr(https, "HANDSHAKE_S", 0.3)
    async with listening(authority.settings(), connections_max=1) as listener:
        reader, writer = await asyncio.open_connection("127.0.0.1", listener.https_port)
        writer.write(b"\x16\x03")
        with pytest.raises(ConnectionError):
            await talk(listener.https_port, authority.client(), _request("GET /hot"))
        with capture_logs() as lines, suppress(ConnectionResetError):  # it may be reset
            assert await reader.read() == b""
        assert "longer than" in lines[0]["reason"]
        writer.close()
        assert b" 200 " in await talk(listener.https_port, authority.client(), _request("GET /hot"))


async def test_clients_may_need_a_certificate(authority: Authority) -> None:
    """The client learns why it was refused, and so does the log."""
    authority.issue("client", "client.dc1.consul")
    async with listening(authority.settings(verify_client=True)) as listener:
        port = listener.https_port
        assert b" 200 " in await talk(port, authority.client("client"), _request("GET /hot"))
        with capture_logs() as lines, pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"):
            await talk(port, authority.client(), _request("GET /hot"))
        assert lines[0]["reason"] == "the client has no certificate"


async def test_new_certificates_break_no_connection(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Files are read when two looks in a row find them alike; a broken pair is only logged."""
    monkeypatch.setattr(certificates, "_LOOK_S_MAX", 60)
    clock = ManualClock()
    files = CertificateFiles(authority.settings(), ["server.dc1.consul"], clock)
    first = files.incoming()
    authority.issue("server", "127.0.0.1")
    assert files.incoming() is first
    clock.advance(certificates.CHECK_EVERY_S)
    assert files.incoming() is first
    clock.advance(certificates.CHECK_EVERY_S)
    second = files.incoming()
    assert second is not first
    (authority.folder / "server.key").write_text("no key")
    with capture_logs() as lines:
        for _ in range(4):
            clock.advance(certificates.CHECK_EVERY_S)
            assert files.incoming() is second
    assert [line["event"] for line in lines] == ["certificate_not_reloaded"]
    assert "server.key" in lines[0]["reason"]
    with pytest.raises(ConfigurationError, match=r"server\.key"):
        files.reload()
    assert files.incoming() is second


def test_the_log_and_a_metric_tell_when_a_certificate_ends(authority: Authority) -> None:
    """Two weeks before, then once a day."""
    clock = ManualClock()
    clock.jump_wall(1_900_000_000 - clock.wall())
    ends = datetime.datetime.fromtimestamp(clock.wall() + 20 * DAY_S, datetime.UTC)
    authority.issue("server", "127.0.0.1", not_after=ends)
    with capture_logs() as lines:
        files = CertificateFiles(authority.settings(), ["server.dc1.consul"], clock)
        assert files.left_s() == 20 * DAY_S
        for _ in range(22):
            clock.advance(DAY_S)
            files.check()
    warned = [line["event"] for line in lines if "certificate" in line["event"]]
    assert warned == ["certificate_expires_soon"] * 14 + ["certificate_has_expired"] * 3
