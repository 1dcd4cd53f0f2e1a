"""A plugin of pytest with the fixture `registry`. Name it in `pytest_plugins` of a conftest.py."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import pytest

from raftreg.client.access.defaults import ADDRESS_VARIABLES
from raftreg.client.sync import RegistryClient
from raftreg.errors import RaftregError

__all__ = ["registry"]
_STARTS_MAX: Final = 3
_ASK_S: Final = 0.5
_ASKS_MAX: Final = 120


@pytest.fixture
def registry(
    monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RegistryClient]:
    """Start an empty registry for one test, and give a blocking client of it.

    The environment names it instead of any other, so clients and programs that the test creates use
    it, too.
    """
    for name in [each for each in os.environ if each.startswith(("RAFTREG_", "CONSUL_"))]:
        monkeypatch.delenv(name)
    log = tmp_path_factory.mktemp("raftreg") / "log"
    for _ in range(_STARTS_MAX):  # another process may take the port first
        port = _free_port()
        for name in ADDRESS_VARIABLES:
            monkeypatch.setenv(name, f"127.0.0.1:{port}")
        with _dev(port, log) as process:
            if _is_ready(process, f"test-{port}"):
                _forget_mesh()
                with RegistryClient() as client:
                    yield client
                _forget_mesh()
                return
    pytest.fail(f"`raftreg dev` did not start:\n{log.read_text(errors='replace')}", pytrace=False)


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextmanager
def _dev(port: int, log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run `raftreg dev` while a block runs; its node is named after the port."""
    command = [sys.executable, "-m", "raftreg_cli.main", "dev", "--node", f"test-{port}"]
    command += ["--http-port", str(port), "--dns-port", "-1"]
    environment = os.environ | {"TMPDIR": str(log.parent)}
    with (
        log.open("wb") as file,
        subprocess.Popen(command, stdout=file, stderr=file, env=environment) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def _is_ready(process: subprocess.Popen[bytes], node: str) -> bool:
    """Wait until the process has registered its node; return False if it ends first."""
    with RegistryClient(timeout_s=_ASK_S) as client:
        for _ in range(_ASKS_MAX):
            with suppress(RaftregError):
                if any(each.name == node for each in client.catalog.nodes()):
                    return True
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.05)
                return False
    return False


def _forget_mesh() -> None:
    """Let transports forget the configuration and breakers of another registry."""
    if (relay := sys.modules.get("raftreg.service.relay")) is not None:
        relay.close_shared_clients()
