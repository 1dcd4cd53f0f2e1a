"""Fixtures for commands: a running `raftreg dev`, and functions that run commands against it."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import SystemRandom

import msgspec
import pytest
from click.testing import CliRunner

from raftreg_cli.demo import plan as plans
from raftreg_cli.main import cli
from raftreg_cli.supervise import die_with_parent
from tests.support.waiting import eventually

START_S_MAX = 30.0


class Ran(msgspec.Struct, frozen=True):
    """Result of a command."""

    code: int
    out: str
    err: str

    def json(self) -> object:
        """Return the output as JSON."""
        return msgspec.json.decode(self.out)


class Dev(msgspec.Struct, frozen=True):
    """Addresses of the running registry."""

    address: str
    http: str

    def environment(self) -> dict[str, str]:
        """Return environment variables with which commands use this registry."""
        clean = {k: v for k, v in os.environ.items() if not k.startswith(("RAFTREG_", "CONSUL_"))}
        return {**clean, "RAFTREG_HTTP_ADDR": self.http}


def command_line(*arguments: str) -> list[str]:
    """Return the command line of `raftreg` for this Python environment."""
    return [sys.executable, "-m", "raftreg_cli.main", *arguments]


def free_address() -> str:
    """Return a loopback address on which the default ports are free."""
    rng = SystemRandom()
    for _ in range(100):
        address = f"127.{rng.randrange(100, 200)}.{rng.randrange(1, 250)}.1"
        host = plans.Host("probe", address, 8500, 8600, 8300)
        if plans.busy(plans.Plan((host,), (), Path())) is None:
            return address
    raise RuntimeError("no loopback address is free")


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    """Running `raftreg dev`, shared by the tests of one file."""
    with running_dev(tmp_path_factory.mktemp("dev")) as found:
        yield found


@contextmanager
def running_dev(folder: Path, *options: str) -> Iterator[Dev]:
    """Run `raftreg dev` with further options, and with its log in a folder."""
    address = free_address()
    found = Dev(address, f"{address}:8500")
    command = command_line("dev", "--node=dev-1", "--bind", address, "--client", address, *options)
    log = folder / "log"  # a full pipe would block the server
    with log.open("wb") as stderr:
        process = subprocess.Popen(
            die_with_parent.command(command), env=found.environment(), stderr=stderr
        )
    try:
        asyncio.run(eventually(lambda: "raftreg is ready" in log.read_text(), START_S_MAX))
        yield found
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(START_S_MAX)
        assert "Traceback" not in log.read_text()


@pytest.fixture
def raftreg(dev: Dev) -> Callable[..., Ran]:
    """Runs a command against the registry, in a process of its own."""

    def run(*arguments: str, stdin: bytes = b"", env: Sequence[tuple[str, str]] = ()) -> Ran:
        done = subprocess.run(
            command_line(*arguments),
            input=stdin,
            capture_output=True,
            env={**dev.environment(), **dict(env)},
            timeout=START_S_MAX,
            check=False,
        )
        return Ran(done.returncode, done.stdout.decode(), done.stderr.decode())

    return run


@pytest.fixture
def raftreg_here(dev: Dev) -> Callable[..., Ran]:
    """Runs a command as `raftreg`, but in this process, which is faster."""

    def run(*arguments: str, stdin: bytes = b"") -> Ran:
        found = CliRunner().invoke(cli, arguments, input=stdin, env=dev.environment())
        return Ran(found.exit_code, found.stdout, found.stderr)

    return run
