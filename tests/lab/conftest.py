"""Fixtures of the tests that need a kubelet or a container engine. They run within `lab.sh`."""

import os
import secrets
import subprocess
from pathlib import Path

import pytest

from tests.support import wheel
from tests.support.shell import Shell

_START = Path(__file__).with_name("start.sh")


def start(*arguments):
    """Start a part of the lab unless it runs; return what the script prints."""
    done = subprocess.run([_START, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def pytest_itemcollected(item):
    """Give more time than other tests get: the first one builds the image."""
    item.add_marker(pytest.mark.timeout(1200))


@pytest.fixture
def shell(installed, tmp_path):
    """A shell on the node, 10.0.0.1, in a directory with `deploy/` of the checkout."""
    (tmp_path / "deploy").symlink_to(wheel.ROOT / "deploy")
    kept = {name: os.environ[name] for name in ("LANG", "KUBECONFIG", "DOCKER_HOST")}
    path = f"{installed}{os.pathsep}{os.environ['PATH']}"
    return Shell(tmp_path, kept | {"PATH": path, "HOME": str(tmp_path)})


@pytest.fixture(scope="session")
def built_image():
    """The name of the image from the checkout's Dockerfile."""
    return start("image")


@pytest.fixture
def image(shell, built_image):
    """The name of the image, also as `$IMAGE`. Docker runs."""
    shell.environment["IMAGE"] = built_image
    return built_image


@pytest.fixture
async def namespace(shell, image):
    """A new namespace at the level `restricted`, and the default of `shell`. Kubernetes runs."""
    start("kubernetes")
    start("volumes")
    start("import", image)
    name = f"test-{secrets.token_hex(3)}"
    await shell.run("cp $KUBECONFIG kubeconfig")
    shell.environment["KUBECONFIG"] = str(shell.directory / "kubeconfig")
    await shell.run(f"kubectl create namespace {name}")
    await shell.run(f"kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted")
    await shell.run(f"kubectl config set-context --current --namespace {name}")
    await shell.until("kubectl get serviceaccount default")
    yield name
    await shell.run(f"kubectl delete namespace {name}")
