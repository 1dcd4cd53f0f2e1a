"""What the hosts install: the wheel of the checkout, or that of an earlier release.

Hosts have no package index. They get the Python of the tests beside the system's `python3`, and it
finds the dependencies in the environment of the tests.
"""

import asyncio
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

from tests.hosts.rig import Host
from tests.released.versions import Release
from tests.support import wheel
from tests.support.tools import missing

#: The command for the Python of the tests. `python3` is that of the system, without dependencies.
PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"
#: pip must not take these for installed.
_HIDDEN = ("raftreg", "pip", "setuptools")
#: A build of conda-forge seeks time zones and CAs below its original path, which the hosts lack.
_CUSTOMIZE = """import os, sys
sys.path.append("/srv/dependencies")
os.environ.setdefault("PYTHONTZPATH", "/usr/share/zoneinfo")
os.environ.setdefault("SSL_CERT_FILE", "/etc/ssl/certs/ca-certificates.crt")
"""


def provide(host: Host, built: Path) -> None:
    """Give a host `PYTHON`, the dependencies, and a wheel in the reader's home directory."""
    _add_python(host)
    _link_dependencies(host)
    shutil.copy(built, host.home)


def _add_python(host: Host) -> None:
    # Not a link: a venv would then seek the standard library at the path that Python was built for.
    command = host.path(f"/usr/bin/{PYTHON}")
    command.unlink(missing_ok=True)
    command.write_text(f'#!/bin/sh\nexec /srv/python/bin/{PYTHON} "$@"\n')
    command.chmod(0o755)
    for library in host.path("/srv/python/lib").glob(f"lib{PYTHON}.so.*"):  # of a shared build
        host.path(f"/usr/lib/{library.name}").symlink_to(f"/srv/python/lib/{library.name}")


def _link_dependencies(host: Host) -> None:
    links = host.path("/srv/dependencies")
    links.mkdir()
    for each in Path(sysconfig.get_path("purelib")).iterdir():
        if not each.name.startswith(_HIDDEN):
            (links / each.name).symlink_to(f"/srv/packages/{each.name}")
    customize = host.path(f"/srv/python/lib/{PYTHON}/sitecustomize.py")
    customize.unlink(missing_ok=True)
    customize.write_text(_CUSTOMIZE)
    host.path("/etc/pip.conf").write_text("[global]\nno-index = true\n")


async def install(hosts: Sequence[Host], command: str, image: Path) -> None:
    """Install on some hosts. To save time the command runs once; `image` keeps what it wrote."""
    if not await asyncio.to_thread(image.exists):
        await hosts[0].run(command)
        _tar(hosts[0], "-cf", image, "opt", "usr/local")
    for host in hosts:
        _tar(host, "-xf", image)


def _tar(host: Host, *arguments: str | Path) -> None:
    subprocess.run(("tar", "-C", host.path("/"), *arguments), check=True)


def earlier_release(release: Release, directory: Path) -> Path:
    """Unpack a release into a new directory, and build its wheel there; return the wheel."""
    directory.mkdir()
    git = ("git", "-C", wheel.ROOT, "archive", release.commit)
    archive = subprocess.run(git, capture_output=True, check=False)
    if archive.returncode:
        missing("the git history, which holds the released version")
    subprocess.run(("tar", "-xC", directory), input=archive.stdout, check=True)
    wheel.python("-m", "build", "--no-isolation", "--wheel", "--outdir", directory, directory)
    (built,) = directory.glob("*.whl")
    return built
