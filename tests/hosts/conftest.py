"""Fixtures of the tests on several hosts."""

from __future__ import annotations

import asyncio
import shutil

import pytest

from tests.hosts.cluster import INVITATION, Cluster
from tests.hosts.load import Load
from tests.hosts.rig import rig
from tests.support.wheel import ROOT


def pytest_itemcollected(item):
    """Give more time than other tests get: a busy machine needs minutes for these."""
    item.add_marker(pytest.mark.timeout(900))


@pytest.fixture
async def cluster(built, tmp_path):
    """A network without hosts. `tmp_path / "transcript.log"` gets all commands and output."""
    async with rig(tmp_path) as opened:
        yield Cluster(opened, built)


@pytest.fixture
def load(cluster):
    """Programs that use the cluster, once they are started. `pytest -rP` shows their figures."""
    programs = Load(cluster)
    yield programs
    print(programs)  # noqa: T201 - pytest captures it


@pytest.fixture
async def host(cluster):
    """The agent of a cluster with one server, with a copy of `deploy/`."""
    await cluster.install(*await asyncio.gather(*map(cluster.add, ("server-1", "host-1"))))
    await cluster.run("server-1", "sudo raftreg init")
    await cluster.run("host-1", f"sudo raftreg join {INVITATION}")
    shutil.copytree(ROOT / "deploy", cluster["host-1"].home / "deploy")
    return cluster["host-1"]
