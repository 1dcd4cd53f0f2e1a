"""Imports take most of the time of a start, so each entry point has modules that it must not load.

`make bench ARGS="--only commands"` measures the time. `test_starts.py` covers the commands.
"""

import re
import subprocess
import sys
from collections.abc import Iterable

import pytest

#: Each costs a tenth of the import of click, or more.
HEAVY = (
    *("aiohttp", "attr", "cryptography", "dns", "email", "importlib.metadata", "prometheus_client"),
    *("psutil", "pygments", "pysyncobj", "re2", "rich", "structlog", "yarl"),
    *("raftreg.config.processes", "raftreg.core.state", "raftreg.http", "raftreg.mesh"),
    *("raftreg.schema", "raftreg_agent"),
)


_SERVER = """
import os, sys
from raftreg_cli import imports
before = dict(os.environ)
imports.load_server_libraries()
import aiohttp.connector, raftreg_cli.processes.run_dev
assert os.environ == before
assert aiohttp.connector._SSL_CONTEXT_VERIFIED.cert_store_stats()["x509"] == 0
assert {"cryptography.x509", "re2", "raftreg_agent.mesh.xds.session"} <= sys.modules.keys()
"""
_AGENT = """
from raftreg_cli import imports
imports.load_server_libraries()
import raftreg_agent.process.main, raftreg_cli.processes.serve, raftreg_cli.setup.join
"""
_RUN = "from raftreg_cli.main import cli; cli.get_command(None, 'run')"
_SIDECAR = """
from raftreg_cli.main import cli
cli.get_command(None, "proxy")
import raftreg.dataplane.sidecar.app, raftreg_agent.process.stopping
import raftreg_cli.supervise.chaos_orders
"""
_RARE = ("cryptography", "greenlet", "psutil", "pygments", "raftreg.client.history", "rich.console")


def loaded(verbose_output: str, heavy: Iterable[str] = HEAVY) -> set[str]:
    """Return the heavy modules in the output of `python -v`."""
    modules = set(re.findall(r"^import '([\w.]+)'", verbose_output, re.MULTILINE))
    assert "raftreg" in modules
    return modules.intersection(heavy)


@pytest.mark.parametrize(
    "program",
    [
        "import raftreg.client.sync",
        "import raftreg.client; raftreg.client.TlsOptions(verify=False).context()",
    ],
)
def test_the_client_loads_nothing_heavy(program: str) -> None:
    assert loaded(_python(program)) == set()


@pytest.mark.parametrize(
    ("program", "unused"),
    [
        (_SERVER, ("pygments", "rich.console")),
        ("import raftreg.dataplane.client", ("psutil", "pygments", "rich", "structlog")),
        (_AGENT, (*_RARE, "frozenlist._frozenlist", "re2", "raftreg_agent.mesh.xds")),
        (_RUN, (*_RARE, "aiohttp", "re2")),
        (_SIDECAR, (*_RARE, "aiohttp")),
    ],
    ids=["server", "MeshClient", "agent", "run", "sidecar"],
)
def test_libraries_that_are_not_used_are_not_loaded(program: str, unused: tuple[str, ...]) -> None:
    assert loaded(_python(program), unused) == set()


def _python(program: str) -> str:
    command = [sys.executable, "-v", "-c", program]
    return subprocess.run(command, capture_output=True, text=True, check=True).stderr


def test_an_agent_makes_keys_without_keeping_their_library() -> None:
    program = """
import sys
from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg_agent.mesh.leaf_keys import new_key
web = ServiceIdentity("a.consul", "dc1", "web")
(key, request), (other, _) = new_key(web), new_key(web)
assert "cryptography" not in sys.modules and key != other
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key
request = x509.load_pem_x509_csr(request.encode())
assert request.public_key() == load_pem_private_key(key.encode(), None).public_key()
print(request.extensions[0].value[0].value == web.uri)
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "True\n"


@pytest.mark.parametrize(("command", "keeps"), [("agent", False), ("kv", True)])
def test_an_agent_keeps_the_annotations_of_classes_only(command: str, keeps: bool) -> None:
    program = f"""
import click
from raftreg_cli import imports
imports.begin({command!r})
from raftreg_agent.mesh.certificates import Leaf, MeshCertificates, setup
assert Leaf.__annotations__["root"] is str
for each in click.echo, setup, MeshCertificates.run, MeshCertificates._lock.__wrapped__:
    assert (each.__annotate__ is not None) is {keeps}, each
"""
    subprocess.run([sys.executable, "-c", program], check=True)
