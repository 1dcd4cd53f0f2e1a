"""Measures the CPU time of frequent commands and of the start of `raftreg dev`.

The unit is the CPU time of `python -c "import click"` in the same turn: it depends on the machine
and its load as they do.
"""

import asyncio
import contextlib
import os
import resource
import statistics
from collections.abc import AsyncIterator
from pathlib import Path

import psutil

from bench.children import START_S_MAX
from bench.cluster import claimed_layout
from bench.failure import BenchFailure
from bench.measurement import RunSettings
from bench.report import Goal, Row
from bench.systems import Raftreg
from bench.targets import files
from raftreg.runtime.clock import new_id

COMMANDS = ("lookup consul", "kv put key value", "kv get key", "services list", "status")
_DEV = "raftreg dev until it is ready"
#: Times of a start, as multiples of the import of click.
_DEV_GOAL, _COMMAND_GOAL = Goal(5.5), Goal(3.0)
_TURNS = 9
#: What the console script does.
SCRIPT = ("-c", "from raftreg_cli.main import main; main()")
_SECURE = """
https_port = 8501
[tls]
cert_file = "dc1-server-consul-0.pem"
key_file = "dc1-server-consul-0-key.pem"
[acl]
enabled = true
enforce = true
initial_management_token_file = "token"
"""
_CLIENT = """
http_addr = "https://{address}:8501"
ca_file = "consul-agent-ca.pem"
tls_server_name = "server.dc1.consul"
token_file = "token"
"""


async def run(settings: RunSettings) -> list[Row]:
    """Measure each command by plain HTTP, and with TLS, a token and a `client.toml`."""
    with files(settings.directory) as folder, claimed_layout(folder, 0) as layout:
        address = layout.servers[0].address
        hosts = [_Host(each, folder, address) for each in (Raftreg(), settings.earlier) if each]
        await hosts[0].prepare()
        for host in hosts:
            await host.turn()  # fills the cache of byte code
        turns = [
            [await host.turn() for host in hosts] for _ in range(1 if settings.quick else _TURNS)
        ]
    click_ms = statistics.median(turn[0][0] for turn in turns) * 1000
    return [
        Row(
            name=f"CPU time of {name}",
            unit="x click",
            samples=[turn[0][1][name] for turn in turns],
            earlier_samples=[figures[name] for turn in turns for _, figures in turn[1:]],
            goal=_DEV_GOAL if name == _DEV else _COMMAND_GOAL,
            note=f"import of click: {click_ms:.0f} ms",
        )
        for name in turns[0][0][1]
    ]


class _Host:
    """Runs the processes of one version.

    Args:
        system: The version.
        folder: Working directory of the processes.
        address: Loopback address on which the default ports are free.
    """

    def __init__(self, system: Raftreg, folder: Path, address: str) -> None:
        self._python = system.python
        self._folder = folder
        self._address = address
        self._env = {
            **{k: v for k, v in os.environ.items() if not k.startswith(("RAFTREG_", "CONSUL_"))},
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONPYCACHEPREFIX": str(folder / "cache"),
        }

    async def prepare(self) -> None:
        """Write certificates, token and settings."""
        await self._cpu_s(*SCRIPT, "tls", "ca", "create")
        await self._cpu_s(*SCRIPT, "tls", "cert", "create", "--server")
        (self._folder / "token").write_text(new_id())
        (self._folder / "secure.toml").write_text(_SECURE)
        (self._folder / "client.toml").write_text(_CLIENT.format(address=self._address))

    async def turn(self) -> tuple[float, dict[str, float]]:
        """Return the seconds of the import of click, and each measurement as a multiple of them."""
        clicks = []
        found: dict[str, float] = {}
        plain = {"RAFTREG_HTTP_ADDR": self._address, "RAFTREG_DIR": os.devnull}
        secure = {"RAFTREG_DIR": "."}
        for kind, options, env in (
            ("", (), plain),
            (", TLS and token", ("--config", "secure.toml"), secure),
        ):
            async with self._dev(*options) as start_s:
                found.setdefault(_DEV, start_s)
                for command in COMMANDS:
                    clicks.append(await self._cpu_s("-c", "import click"))
                    name = f"raftreg {command}{kind}"
                    found[name] = await self._cpu_s(*SCRIPT, *command.split(), **env)
        click_s = statistics.median(clicks)
        return click_s, {name: cpu_s / click_s for name, cpu_s in found.items()}

    async def _start(self, *words: str, **env: str) -> asyncio.subprocess.Process:
        return await asyncio.create_subprocess_exec(
            *words,
            cwd=self._folder,
            env=self._env | env,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )

    async def _cpu_s(self, *arguments: str, **env: str) -> float:
        """Run Python to its end; return its CPU time.

        Raises:
            BenchFailure: It has failed. `status` may find problems of this machine.
        """
        before_s = children_s()
        process = await self._start(*self._python, *arguments, **env)
        output, _ = await process.communicate()
        if process.returncode and b"Leader" not in output:
            raise BenchFailure(f"{' '.join(arguments)}: {output.decode(errors='replace')}")
        return children_s() - before_s

    @contextlib.asynccontextmanager
    async def _dev(self, *options: str) -> AsyncIterator[float]:
        """Run `raftreg dev` during a block; give its CPU time until it was ready.

        Raises:
            BenchFailure: It has ended before.
        """
        where = ("--bind", self._address, "--client", self._address)
        process = await self._start(*self._python, *SCRIPT, "dev", *where, *options)
        try:
            assert process.stdout is not None
            try:
                async with asyncio.timeout(START_S_MAX):
                    await process.stdout.readuntil(b"raftreg is ready")
            except asyncio.IncompleteReadError as error:
                raise BenchFailure(f"raftreg dev: {error.partial.decode()}") from None
            times = psutil.Process(process.pid).cpu_times()
            yield times.user + times.system
        finally:
            if process.returncode is None:
                process.terminate()
            await process.communicate()


def children_s() -> float:
    """Return the CPU time of all child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
