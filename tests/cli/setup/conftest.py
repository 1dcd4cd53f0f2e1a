import pytest

from tests.cli.setup.test_join import issued, started


@pytest.fixture
async def cluster(tmp_path):
    async with started(tmp_path, **issued(tmp_path)) as found:
        yield found
