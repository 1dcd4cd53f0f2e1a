"""Fixtures for the comparison with Consul; both programs are started once per test process."""

from collections.abc import Iterator

import pytest

from tests.compat.reset import reset
from tests.compat.sides import Side, both


@pytest.fixture(scope="session")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Side, Side]]:
    """Consul and raftreg, with the data of earlier tests."""
    with both(tmp_path_factory.mktemp("compat")) as sides:
        yield sides


@pytest.fixture
def sides(started: tuple[Side, Side]) -> tuple[Side, Side]:
    """Consul and raftreg without data."""
    for side in started:
        reset(side)
        if not side.is_healthy():  # Consul is not, for 2 s after a restore
            side.wait_until(Side.is_healthy)
    return started
