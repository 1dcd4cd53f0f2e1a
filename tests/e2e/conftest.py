"""Fixtures of the end-to-end tests. Tests share a cluster until one of them fails."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Generator, Iterator

import pytest

from tests.e2e.addresses import AddressBlock
from tests.e2e.api import Api, open_api
from tests.e2e.cluster import Cluster

_CLUSTERS = pytest.StashKey[list[Cluster]]()
_FAILED = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the end of each process's log to the report of a failed test."""
    del call
    report = yield
    if report.failed:
        item.stash[_FAILED] = True
        for cluster in item.stash.get(_CLUSTERS, []):
            for member in cluster.members:
                state = "running" if member.running else "ended"
                report.sections.append(
                    (f"{member.name} at {member.address} ({state})", member.log_tail())
                )
    return report


@pytest.fixture(scope="session")
def addresses() -> Iterator[AddressBlock]:
    """Loopback addresses for this test process."""
    addresses = AddressBlock()
    yield addresses
    addresses.close()


@pytest.fixture
async def api() -> AsyncIterator[Api]:
    """HTTP and DNS requests to members."""
    async with open_api() as api:
        yield api


class _Shared:
    """Cluster that is created on first use, and again after a failed test."""

    def __init__(self, make: Callable[[], Cluster]) -> None:
        self._make = make
        self._cluster: Cluster | None = None

    def get(self) -> Cluster:
        if self._cluster is None:
            self._cluster = self._make()
            self._cluster.start()
        return self._cluster

    def drop(self) -> None:
        if self._cluster is not None:
            self._cluster.kill()
            self._cluster = None


@pytest.fixture(scope="session")
def shared_cluster(
    addresses: AddressBlock, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[_Shared]:
    """Keeps the cluster of the fixture `cluster` between tests."""
    shared = _Shared(lambda: Cluster(addresses, tmp_path_factory.mktemp("cluster")))
    yield shared
    shared.drop()


@pytest.fixture
async def cluster(
    shared_cluster: _Shared, api: Api, request: pytest.FixtureRequest
) -> AsyncIterator[Cluster]:
    """Running cluster of three servers and two agents. Tests may kill and restart any of them.

    Data of earlier tests stays in the registry, so every test uses its own names.
    """
    cluster = shared_cluster.get()
    request.node.stash[_CLUSTERS] = [cluster]
    try:
        await api.settled(cluster)
        yield cluster
    finally:
        if request.node.stash.get(_FAILED, False):
            shared_cluster.drop()  # the next test gets a new cluster


NewCluster = Callable[..., Cluster]


@pytest.fixture
def new_cluster(
    addresses: AddressBlock,
    tmp_path_factory: pytest.TempPathFactory,
    request: pytest.FixtureRequest,
) -> Iterator[NewCluster]:
    """Creates clusters for one test: `new_cluster(servers=3, agents=0)`. They are not started."""
    made: list[Cluster] = []
    request.node.stash[_CLUSTERS] = made

    def make(*, servers: int = 3, agents: int = 0) -> Cluster:
        cluster = Cluster(
            addresses, tmp_path_factory.mktemp("cluster"), servers=servers, agents=agents
        )
        made.append(cluster)
        return cluster

    yield make
    for cluster in made:
        cluster.kill()
