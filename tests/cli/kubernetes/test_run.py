"""How the registrar connects to the API server."""

import ssl

from raftreg_cli.kubernetes.run import _api_server
from tests.http.test_trusted_certificates import status
from tests.http.tls_rig import Authority, listening


async def test_the_ca_of_a_cluster_may_be_an_intermediate(tmp_path):
    authority = Authority(tmp_path)
    authority.ca = authority.ca.create_child_ca()
    authority.ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue("server", "127.0.0.1")
    _, tls, _ = _api_server("127.0.0.1", tmp_path / "ca.pem", None)
    assert not tls.verify_flags & ssl.VERIFY_X509_STRICT  # older EKS clusters fail its rules
    async with listening(authority.settings()) as listener:
        assert await status(listener.https_port, ssl=tls) == 200
