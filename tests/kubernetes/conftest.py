"""Fixtures of the tests against Kubernetes' control plane."""

import asyncio
import itertools
from contextlib import closing

import pytest

from tests.e2e.addresses import AddressBlock
from tests.kubernetes.control_plane import ControlPlane
from tests.support.waiting import until

_NUMBERS = itertools.count(1)


@pytest.fixture(scope="session")
def control_plane(tmp_path_factory):
    """A running control plane, shared by all tests of a process."""
    with closing(AddressBlock()) as block:
        plane = ControlPlane(tmp_path_factory.mktemp("kubernetes"), f"{block.network()}.1")
        try:
            asyncio.run(plane.start())
            yield plane
        finally:
            plane.stop()


@pytest.fixture
async def namespace(control_plane):
    """The name of a new namespace that enforces the security level `restricted`."""
    name = f"test-{next(_NUMBERS)}"
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    body = {"metadata": {"name": name, "labels": labels}}
    await control_plane.request("POST", "/api/v1/namespaces", body)
    account = f"/api/v1/namespaces/{name}/serviceaccounts/default"
    await until(account, lambda: control_plane.request("GET", account))
    return name
