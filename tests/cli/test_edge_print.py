"""`raftreg edge print`. tests/e2e/test_edge_front.py runs the printed files."""

import pytest
from click.testing import CliRunner

from raftreg_cli.edge.front import print_


@pytest.mark.parametrize(
    "arguments",
    [
        ("nginx", "--cert-file", '/a"; include /b'),
        ("nginx", "--cert-file", "/$host.pem"),
        ("nginx", "--key-file", "key.pem"),
        ("nginx", "--port", "8481"),
        ("caddy", "--email", "a@b.test\n}"),
        ("caddy", "--email", "{env.SECRET}"),
        ("caddy", "--acme-url", "http://ca.test/"),
        ("caddy", "--acme-url", "https://ca.test/\\"),
        ("caddy", "--acme-ca", "/root.pem"),
        ("caddy", "--admin-port", "8480"),
    ],
)
def test_values_that_would_change_the_file_are_refused(arguments) -> None:
    result = CliRunner().invoke(print_, arguments)
    assert (result.exit_code, result.stdout) == (2, "")


def test_the_defaults_fit_an_edge_with_its_defaults() -> None:
    caddy, nginx = (CliRunner().invoke(print_, [kind]).stdout for kind in ("caddy", "nginx"))
    assert "ask http://127.0.0.1:8481/host\n" in caddy
    assert "reverse_proxy 127.0.0.1:8480 {" in caddy
    assert "redir https://{host}{uri} 308" in caddy
    assert "server 127.0.0.1:8480 " in nginx
    assert "return 308 https://$host$request_uri;" in nginx
