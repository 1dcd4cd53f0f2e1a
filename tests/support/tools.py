"""What some tests need of the machine: programs, which `make test-tools` installs, and rights."""

import os
import shutil
from pathlib import Path
from typing import NoReturn

import pytest

#: The reason of a test that was skipped for want of a program begins with this.
NOT_INSTALLED = "not installed: "
#: And that of a test that was skipped for another lack of the machine.
UNABLE = "not possible on this machine: "
#: Where `make test-tools` puts Kubernetes' programs and Helm, Nomad, and MySQL.
KUBERNETES = Path("/usr/local/lib/raftreg-kubernetes/bin")
NOMAD = Path("/usr/local/lib/raftreg-nomad/bin")
MYSQL = Path("/usr/local/lib/raftreg-mysql/bin")
#: Terraform with its provider, Vault, Traefik, and a Prometheus with discovery by Consul.
CLIENTS = Path("/usr/local/lib/raftreg-clients/bin")
#: Newer versions of nginx and Caddy than Debian has.
FRONTS = Path("/usr/local/lib/raftreg-fronts/bin")
#: An installation of raftreg 0.5, whose Python and libraries run all earlier releases.
RELEASED = Path("/usr/local/lib/raftreg-released/bin")


def find(name: str, folder: Path | None = None) -> str:
    """Return the path of a program. If it is missing, skip the test; in CI, fail the test."""
    return shutil.which(name, path=folder or _search_path()) or missing(name)


def missing(name: str) -> NoReturn:
    """Skip the running test because `name` is not installed; in CI, fail the test."""
    if os.environ.get("CI"):
        pytest.fail(f"{name} is {NOT_INSTALLED}run `make test-tools`", pytrace=False)
    pytest.skip(NOT_INSTALLED + name)


def unable(reason: str) -> NoReturn:
    """Skip the running test because this machine can't try its subject; in CI, fail the test."""
    if os.environ.get("CI"):
        pytest.fail(UNABLE + reason, pytrace=False)
    pytest.skip(UNABLE + reason)


def _search_path() -> str:
    """Return the newest PostgreSQL's folder on Debian, PATH, and the folders of servers."""
    postgres = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda p: -int(p.parent.name))
    own = os.environ.get("PATH", os.defpath)
    return os.pathsep.join([*map(str, postgres), own, "/usr/sbin", "/sbin", "/usr/local/sbin"])
