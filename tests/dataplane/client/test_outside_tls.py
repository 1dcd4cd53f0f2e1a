"""Certificates that `MeshClient` accepts from hosts outside the mesh."""

import pytest

from raftreg.dataplane.client import MeshClient, MeshRefused
from raftreg.dataplane.client.local import local_config
from tests.http.tls_rig import Authority, listening


async def test_an_intermediate_ca_is_trusted_once_it_is_named(tmp_path, monkeypatch):
    async def status(port):
        async with MeshClient("web", config=local_config("web", {}), outside=["127.0.0.1"]) as mesh:
            return (await mesh.get(f"https://127.0.0.1:{port}/hot")).status

    authority = Authority(tmp_path)
    authority.ca = authority.ca.create_child_ca()
    authority.ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue("server", "127.0.0.1")
    async with listening(authority.settings()) as listener:
        with pytest.raises(MeshRefused, match="certificate"):
            await status(listener.https_port)
        monkeypatch.setenv("SSL_CERT_FILE", authority.path("ca.pem"))
        assert await status(listener.https_port) == 200
