"""A running process needs nothing more from its installation (ADR 57).

Real processes start from an environment that is then deleted. They log each later import and each
read of a file on `sys.path`. A rule over their source covers the code that the run does not reach.
"""

import ast
import shutil
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path

import dns.asyncquery
import dns.message
import dns.update
import httpx
import psutil
import pytest

import raftreg
import raftreg_agent
import raftreg_cli
from raftreg_cli.imports import LONG_RUNNING
from tests.cli.conftest import Dev, free_address
from tests.support.waiting import eventually

pytestmark = pytest.mark.system

PACKAGES = {each.__name__: Path(*each.__path__) for each in (raftreg, raftreg_agent, raftreg_cli)}
#: Imports in functions that a process does not reach after its start: by module, or by target.
ONLY_AT_THE_START = {
    "raftreg_cli.contexts.remote",
    "raftreg_cli.processes.process",
    "raftreg_cli.processes.serve",
    "raftreg.dataplane.telemetry.spans",
    "raftreg_cli.template.command",
}
NEVER_USED = {
    *("rich", "rich.console", "rich.table", "rich.text"),  # for the tables of short commands
    "raftreg.client.history.api",  # for short commands
    *("raftreg_cli.consul_image.program", "raftreg_cli.consul_image.info"),  # before any command
    "raftreg.client.registration",  # for users of the library
    *("raftreg.client.leader", "raftreg.client.settings"),  # likewise
    "raftreg.client.transport.user_session",  # likewise
}
PROGRAM = """
import atexit, os, sys

def note(name):
    if not os.path.exists(sys.prefix):
        os.write(2, f"\\nLATE {name}\\n".encode())

def audit(event, arguments):
    if event == "open" and str(arguments[0]).startswith(tuple(sys.path)):
        note(arguments[0])

class Finder:
    def find_spec(name, *_):
        if not name.startswith(("grpc_", "bcrypt")):  # optional for grpcio and cryptography
            note(name)

sys.addaudithook(audit)
sys.meta_path.insert(0, Finder)

@atexit.register
def list_modules():
    for name in sys.meta_path[0].paths:
        if name.startswith("raftreg") or "." not in name:
            __import__(name)
    print("\\nMODULES", *sys.modules, flush=True)

atexit.register(__import__, "tabnanny")  # shows that late imports are noticed
from raftreg_cli.main import main
main()
"""


class Host(ExitStack):
    """An installation in a directory, and the processes that run from it."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory, self.prefix = directory, directory / "venv"
        self.address = free_address()
        venv.create(self.prefix, symlinks=True)
        (packages,) = self.prefix.glob("lib/*/site-packages")
        (packages / "libraries").symlink_to(sysconfig.get_path("purelib"))
        (packages / "libraries.pth").write_text("libraries")
        for name, path in PACKAGES.items():
            (packages / name).symlink_to(path)
        (self.prefix / "bin/raftreg").write_text(PROGRAM)

    def start(self, words: str, script: str = "") -> subprocess.Popen[bytes]:
        """Start a command, with a shell script as its program."""
        command = [self.prefix / "bin/python", self.prefix / "bin/raftreg", *words.split()]
        command += ["--", "sh", "-c", script] if script else []
        log = self.enter_context((self.directory / f"{command[2]}.log").open("wb"))
        env = Dev(self.address, f"{self.address}:8500").environment()
        process = subprocess.Popen(command, stdout=log, stderr=log, env=env, cwd=self.directory)
        self.enter_context(process)
        self.callback(process.terminate)
        return process

    async def wrote(self, name: str, lines: int) -> list[str]:
        """Wait until a file has a number of lines, and return them."""
        (file := self.directory / name).touch()
        await eventually(lambda: len(file.read_text().splitlines()) >= lines)
        return file.read_text().splitlines()


@cache
def imports_in_functions(module: str) -> set[str]:
    package, *parts = module.split(".")
    if package not in PACKAGES or module in ONLY_AT_THE_START:
        return set()
    path = PACKAGES[package].joinpath(*parts)
    text = (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text()
    found: set[str] = set()
    for function in ast.walk(ast.parse(text if "PLC0415" in text else "")):  # ruff demands the mark
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            found.update(name for node in ast.walk(function) for name in _imported(node))
    return found - NEVER_USED


def _imported(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.Import):
        yield from (each.name for each in node.names)
    if isinstance(node, ast.ImportFrom) and node.module:
        yield node.module


def late_reads(log: str) -> set[str]:
    """Return what a process has read late, and what it could have imported late."""
    modules = set(log.partition("MODULES")[2].split())
    assert "raftreg" in modules, log[-2000:]
    assert ("tabnanny" in modules) == ("LATE tabnanny" in log)
    read = {it for it in log.splitlines() if it.startswith("LATE") and "tabnanny" not in it}
    return read | {f"{it}: {name}" for it in modules for name in imports_in_functions(it) - modules}


async def answers(client: httpx.AsyncClient, path: str, text: str) -> None:
    async def has_text() -> bool:
        with suppress(httpx.TransportError):
            return text in (await client.get(path)).text
        return False

    await eventually(has_text)


async def use_everything(client: httpx.AsyncClient) -> None:
    """Send the first requests of each kind to an agent or server."""
    for path, methods in (await client.get("/v1/openapi.json")).json()["paths"].items():
        if "get" in methods and "{" not in path and "monitor" not in path:
            await (await client.send(client.build_request("GET", path), stream=True)).aclose()
    for path in ("/ui/", "/v1/agent/connect/ca/leaf/new", "/v1/agent/host"):
        (await client.get(path)).raise_for_status()
    await answers(client, '/v1/catalog/nodes?stale&filter=Node matches "^a."', '"a1"')
    checks = [{"Args": ["echo", "it ran"]}, {"HTTP": f"{client.base_url}/ui/"}]
    checks.append({"HTTP": "http://bücher.localhost:1/"})
    service = {"Name": "new", "Port": 1, "Checks": [it | {"Interval": "1s"} for it in checks]}
    service["Connect"] = {"SidecarService": {}}
    (await client.put("/v1/agent/service/register", json=service)).raise_for_status()
    await answers(client, "/v1/agent/checks", "it ran")
    envoy = {"node": {"id": "new-sidecar-proxy", "cluster": "new"}}
    (await client.post("/v3/discovery:clusters", json=envoy)).raise_for_status()
    query = dns.message.make_query("new.service.consul", "SRV")
    for each in (query, dns.update.UpdateMessage("consul")):
        await dns.asyncquery.tcp(each, client.base_url.host, 30, 8600)
    (await client.put("/v1/agent/reload")).raise_for_status()


async def test_processes_work_without_their_installation(tmp_path: Path) -> None:
    host, other = Host(tmp_path), free_address()
    async with (
        httpx.AsyncClient(base_url=f"http://{other}:8500", timeout=30) as server,
        httpx.AsyncClient(base_url=f"http://{host.address}:8500", timeout=30) as agent,
    ):
        with host:
            flags = "--node {0} --data-dir {0} --bind {1} --client {1} --enable-script-checks"
            host.start(f"server {flags.format('s1', other)}")
            host.start(f"agent {flags.format('a1', host.address)} --join {other}:8500")
            await answers(agent, "/v1/catalog/nodes", '"a1"')
            session = (await agent.put("/v1/session/create")).json()["ID"]
            flags = "flags=3304740253564472344"  # of a lock
            await agent.put(f"/v1/kv/job/.lock?{flags}&acquire={session}")
            lock = host.start("lock job", "echo >> locked")
            host.start("watch --type key --key k", "echo >> watched")
            host.start("run --name web --restart", "echo $$ >> ran; exec sleep 300")
            host.start(f"proxy --service api --client {host.address}", "echo >> up; exec sleep 300")
            (pid,), *_ = [await host.wrote(name, 1) for name in ("ran", "watched", "up")]
            await answers(agent, "/v1/session/list", "lock job")

            shutil.rmtree(host.prefix)

            psutil.Process(int(pid)).kill()
            await agent.put("/v1/kv/k", content="1")
            await agent.put(f"/v1/kv/job/.lock?{flags}&release={session}")
            for name, lines in (("ran", 2), ("watched", 2), ("locked", 1)):
                await host.wrote(name, lines)
            assert lock.wait(30) == 0
            for client in (agent, server):
                await use_everything(client)
                await answers(client, "/v1/agent/problems", "installation_unusable")
    assert not (faults := _faults(tmp_path)), faults


def _faults(directory: Path) -> str:
    logs = directory.glob("*.log")
    return "\n".join(f"{log.stem}: {each}" for log in logs for each in late_reads(log.read_text()))


def test_the_other_long_running_commands_import_nothing_late() -> None:
    program = f"""
import functools, sys
from raftreg_cli import imports, main
for words in {[*LONG_RUNNING, "envoy"]}:
    assert functools.reduce(lambda it, word: it.get_command(None, word), words.split(), main.cli)
imports.finish()
print("MODULES", *sys.modules, *sys.meta_path[0].paths)
"""
    assert late_reads(subprocess.check_output([sys.executable, "-c", program], text=True)) == set()
