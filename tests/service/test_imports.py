"""A program pays only for the parts that it uses."""

import re
import subprocess
import sys
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[2] / "docs/reference/python.md"
#: A token file, and a request, which fails.
CALL = """
from raftreg.client.sync import RegistryClient
try:
    RegistryClient("127.0.0.1:1", timeout_s=0.01).status.leader()
except Exception as error:
    assert type(error).__module__ == "raftreg.errors", error
"""


def loaded(program, **environment):
    """Return the names of the distributions that a program imports."""
    code = f"import sys\nold = set(sys.modules)\n{program}\nprint(*set(sys.modules) - old)"
    names = subprocess.check_output([sys.executable, "-c", code], text=True, env=environment)
    owners = packages_distributions()
    return {d.lower() for name in names.split() for d in owners.get(name.partition(".")[0], ())}


@pytest.mark.system
def test_the_small_installation_of_the_page_is_enough(tmp_path):
    listed = re.search(r"^    pip install (msgspec .*)$", PAGE.read_text(), re.MULTILINE)[1].split()
    (tmp_path / "token").write_text("secret")
    used = loaded(
        f"import raftreg.service\n{CALL}", RAFTREG_HTTP_TOKEN_FILE=str(tmp_path / "token")
    )
    assert used - {"raftreg", "typing_extensions"} == set(listed)


@pytest.mark.system
def test_the_mesh_client_loads_nothing_for_terminals():
    used = loaded("from raftreg.dataplane.client import MeshClient\nMeshClient('web')")
    assert not used & {"rich", "pygments", "structlog", "click", "psutil", "cryptography"}
