"""Fixtures of the tests on several hosts."""

import os
import signal
from contextlib import suppress

import pytest
import pytest_asyncio

from tests.hosts.cluster import Cluster, deregister_all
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


@pytest.fixture
async def host(cluster):
    """The agent of a cluster with one server, with a copy of `deploy/`."""
    await cluster.set_up_pair()
    return cluster["host-1"]


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def shared_hosts(built, tmp_path_factory):
    """The cluster behind `pair`, with a snapshot of its first state."""
    async with rig(tmp_path_factory.mktemp("hosts")) as opened:
        cluster = Cluster(opened, built)
        await cluster.set_up_pair()
        await cluster["server-1"].run("sudo raftreg snapshot save first.snap")
        yield cluster


@pytest_asyncio.fixture(loop_scope="session")
async def pair(shared_hosts):
    """`server-1` and `host-1`, for tests that destroy neither. They need the mark `ON_PAIR`.

    After a test its programs end, and the registry gets its first state. Files stay.
    """
    processes = shared_hosts.rig.booted
    before = len(processes)
    yield shared_hosts
    for process in processes[before:]:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    await shared_hosts["host-1"].run("sudo systemctl stop 'raftreg-proxy@*'")
    await deregister_all(shared_hosts["host-1"])
    await shared_hosts["host-1"].run("sudo rm -f /etc/raftreg/tokens/*")
    await shared_hosts["server-1"].run(
        "sudo raftreg snapshot restore --replace-tokens --replace-entries first.snap"
    )
    await shared_hosts["host-1"].until("raftreg status; true", "2 of 2 alive")
