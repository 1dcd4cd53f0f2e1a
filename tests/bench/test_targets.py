import http.client
import sys
from pathlib import Path

import msgspec
import psutil
import pytest

from bench.failure import BenchFailure
from bench.proxies import BACKEND, BODY_BYTES, PROXIES, Proxy
from bench.targets import backend, proxied

_SERVER = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"in front of $backend")

HTTPServer(("$listen_host", $listen_port), Handler).serve_forever()
"""


def _program(text: str) -> Proxy:
    return Proxy(
        name="Other",
        find=lambda: sys.executable,
        version="-V",
        file="other.py",
        text=text,
        arguments=("$file",),
    )


def _get(address: str) -> bytes:
    host, _, port = address.rpartition(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=10)
    connection.request("GET", "/")
    try:
        return connection.getresponse().read()
    finally:
        connection.close()


async def test_proxy_runs_as_long_as_it_is_measured(tmp_path: Path) -> None:
    """It has its configuration and a name with the version, and is stopped afterwards."""
    async with proxied(_program(_SERVER), tmp_path, "10.0.0.1:80") as target:
        assert _get(target.address) == b"in front of 10.0.0.1:80"
        assert target.name == f"Other {sys.version.split()[0]}"
        assert target.cpu_s() > 0
    assert not psutil.pid_exists(target.pid)


async def test_proxy_that_ends_is_an_error(tmp_path: Path) -> None:
    """The error contains the proxy's last output."""
    with pytest.raises(BenchFailure, match="no such option"):
        async with proxied(_program("raise SystemExit('no such option')"), tmp_path, "h:1"):
            pass


async def test_backend_answers_one_kibibyte(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without nginx a responder replaces it, so that every machine can measure."""
    monkeypatch.setenv("PATH", str(tmp_path))
    async with backend(tmp_path) as target:
        assert len(_get(target.address)) == BODY_BYTES


def _told_apart(proxy: Proxy) -> str:
    return f"{proxy.name} {proxy.variant}"


@pytest.mark.parametrize("proxy", [BACKEND, *PROXIES], ids=["backend", *map(_told_apart, PROXIES)])
def test_configurations_are_filled_in(proxy: Proxy, tmp_path: Path) -> None:
    """Each has its listen address, and no placeholder is left. The proxy need not be installed."""
    installed = msgspec.structs.replace(proxy, find=lambda: "/bin/proxy")
    installed.command(tmp_path, "127.0.0.1:1234", "127.0.0.1:5678")
    text = (tmp_path / proxy.file).read_text(encoding="utf-8")
    assert "1234" in text
    assert "$" not in text
