"""Fixtures of the end-to-end tests. Tests share a cluster until one of them fails."""

from collections.abc import AsyncIterator, Callable, Iterator

import pytest

from tests.e2e.addresses import AddressBlock
from tests.e2e.api import Api, open_api
from tests.e2e.cluster import Cluster
from tests.support.waiting import until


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
    failures = request.session.testsfailed

    async def hold_leases() -> bool:
        """A host that has lost its data looks alive until the lease of its former self ends."""
        return all([await api.metric(each, "raftreg_agent_lease_held") for each in cluster.members])

    try:
        cluster.start()
        await until("a lease of each process", hold_leases)
        await api.settled(cluster)
        yield cluster
    finally:
        if request.session.testsfailed > failures:
            shared_cluster.drop()  # the next test gets a new cluster


NewCluster = Callable[..., Cluster]


@pytest.fixture
def new_cluster(
    addresses: AddressBlock, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[NewCluster]:
    """Creates clusters for one test: `new_cluster(servers=3, agents=0)`. They are not started."""
    made: list[Cluster] = []

    def make(*, servers: int = 3, agents: int = 0) -> Cluster:
        cluster = Cluster(
            addresses, tmp_path_factory.mktemp("cluster"), servers=servers, agents=agents
        )
        made.append(cluster)
        return cluster

    yield make
    for cluster in made:
        cluster.kill()
