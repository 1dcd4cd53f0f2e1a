"""Imports take most of the time of a start, so each entry point has modules that it must not load.

`make bench ARGS="--only commands"` measures the time.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

from tests.cli.conftest import Dev, Ran

#: Each costs a tenth of the import of click, or more.
HEAVY = (
    *("aiohttp", "attr", "cryptography", "dns", "email", "importlib.metadata", "prometheus_client"),
    *("psutil", "pygments", "pysyncobj", "re2", "rich", "structlog", "yarl"),
    *("raftreg.config.processes", "raftreg.core.state", "raftreg.http", "raftreg.mesh"),
    *("raftreg.schema", "raftreg_agent"),
)


def loaded(verbose_output: str, heavy: Iterable[str] = HEAVY) -> set[str]:
    """Return the heavy modules in the output of `python -v`."""
    modules = set(re.findall(r"^import '([\w.]+)'", verbose_output, re.MULTILINE))
    assert "raftreg" in modules
    return modules.intersection(heavy)


@pytest.mark.parametrize(
    "command", ["lookup consul", "kv get none", "kv put imports 1", "services list", "status"]
)
def test_a_frequent_command_loads_nothing_heavy(
    raftreg: Callable[..., Ran], dev: Dev, tmp_path: Path, command: str
) -> None:
    """It reads `client.toml` and a token file, as on a real host."""
    (tmp_path / "token").write_text("")
    (tmp_path / "client.toml").write_text(
        f'http_addr = "{dev.http}"\ntoken_file = "{tmp_path}/token"'
    )
    ran = raftreg(*command.split(), env=[("PYTHONVERBOSE", "1"), ("RAFTREG_DIR", str(tmp_path))])
    assert ran.code in {0, 1, 4}
    assert "internal error" not in ran.err
    assert loaded(ran.err) == set()


@pytest.mark.parametrize(
    "program",
    [
        "import raftreg.client.sync",
        "import raftreg.client; raftreg.client.TlsOptions(verify=False).context()",
    ],
)
def test_the_client_loads_nothing_heavy(program: str) -> None:
    ran = subprocess.run(
        [sys.executable, "-v", "-c", program], capture_output=True, text=True, check=True
    )
    assert loaded(ran.stderr) == set()
