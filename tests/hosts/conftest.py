"""Fixtures of the tests on several hosts."""

from __future__ import annotations

import pytest

from tests.hosts.cluster import Cluster
from tests.hosts.load import Load
from tests.hosts.rig import rig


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
