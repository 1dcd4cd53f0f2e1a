"""Fixtures for the examples: a running registry, and programs that end with their test."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import aiohttp
import pytest

from tests.e2e.addresses import AddressBlock
from tests.e2e.api import Api, open_api
from tests.e2e.cluster import Cluster, Member
from tests.examples.programs import Programs


@pytest.fixture(scope="session")
def addresses() -> Iterator[AddressBlock]:
    """Loopback addresses for this test process."""
    addresses = AddressBlock()
    yield addresses
    addresses.close()


@pytest.fixture(scope="session")
def shared_registry(
    addresses: AddressBlock, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """Cluster of one server and two agents, shared by all tests."""
    cluster = Cluster(addresses, tmp_path_factory.mktemp("registry"), servers=1, agents=2)
    cluster.start()
    yield cluster
    cluster.kill()


@pytest.fixture
async def api() -> AsyncIterator[Api]:
    """HTTP and DNS requests to the registry."""
    async with open_api() as api:
        yield api


@pytest.fixture
async def registry(shared_registry: Cluster, api: Api) -> Cluster:
    """Running registry. Data of earlier tests stays, so every test uses its own names."""
    await api.settled(shared_registry)
    return shared_registry


@pytest.fixture
def agent(registry: Cluster) -> Member:
    """Agent for the example, which is 127.0.0.1 in its files."""
    return registry.agents[0]


@pytest.fixture
def net(addresses: AddressBlock) -> str:
    """First three bytes of a /24 network of loopback addresses for one test."""
    return addresses.network()


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    """Starts programs, and stops them after the test."""
    found = Programs(tmp_path)
    yield found
    found.stop_all()


@pytest.fixture
async def http() -> AsyncIterator[aiohttp.ClientSession]:
    """HTTP session for requests to the programs, with a new connection for each."""
    connector = aiohttp.TCPConnector(force_close=True)
    limit = aiohttp.ClientTimeout(total=5)
    async with aiohttp.ClientSession(connector=connector, timeout=limit) as session:
        yield session
