"""Certificates that listeners and clients accept."""

from pathlib import Path

import aiohttp
import pytest

from raftreg.config import AgentSettings
from raftreg.config.tls import TlsSettings
from raftreg.tls.reloading import certificate_files
from tests.http.tls_rig import Authority, listening


async def status(port: int, **options: object) -> int:
    """Return the status of a request by HTTPS."""
    url = f"https://127.0.0.1:{port}/hot"
    async with aiohttp.ClientSession() as http, http.get(url, **options) as answer:  # type: ignore[arg-type]
        return answer.status


async def test_an_intermediate_ca_is_trusted_in_both_directions(tmp_path: Path) -> None:
    """Its root and other CAs below that root are not trusted with it."""
    authority = Authority(tmp_path)
    root = authority.ca
    authority.ca = root.create_child_ca()
    authority.issue("sibling", "a.example")
    authority.ca = root.create_child_ca()
    authority.ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue("server", "127.0.0.1")
    authority.issue("client", "a.example")
    async with listening(authority.settings(verify_client=True)) as listener:
        assert await status(listener.https_port, ssl=authority.client("client")) == 200
        with pytest.raises(aiohttp.ClientError):
            await status(listener.https_port, ssl=authority.client("sibling"))


async def test_an_agent_accepts_the_name_in_join_at_each_address(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    authority.issue("server", "servers.example")
    tls = TlsSettings(ca_file=authority.path("ca.pem"), outgoing=True)
    named, other = (
        certificate_files(AgentSettings(join=(name,), tls=tls)).outgoing()
        for name in ("Servers.Example.:8501", "other.example")
    )
    async with listening(authority.settings()) as listener:
        assert await status(listener.https_port, ssl=named) == 200
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await status(listener.https_port, ssl=other)
