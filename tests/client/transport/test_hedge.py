import asyncio

import pytest

from raftreg.client.transport.hedge import Hedge, Late


@pytest.fixture
def attempts():
    """The futures that end the attempts, in the order of their starts."""
    return []


@pytest.fixture
async def hedge(attempts):
    def attempt(_):
        attempts.append(asyncio.get_running_loop().create_future())
        return attempts[-1]

    async with Hedge(attempt, lambda error: isinstance(error, PermissionError), 2) as made:
        yield made
    assert all(each.done() for each in attempts)


async def late(hedge, *servers):
    for server in servers:
        with pytest.raises(Late):
            await hedge.add(server, 0.001)


async def test_a_late_result_counts_and_ends_the_other_attempts(hedge, attempts):
    await late(hedge, "a", "b")
    attempts[0].set_result("from a")
    assert await hedge.add("c", 3600) == "from a"
    assert attempts[1].cancelled()


async def test_a_late_error_counts_only_if_it_is_final(hedge, attempts):
    await late(hedge, "a", "b")
    attempts[0].set_exception(ConnectionError())
    await late(hedge, "c")
    attempts[1].set_exception(PermissionError())
    with pytest.raises(PermissionError):
        await hedge.add("c", 3600)


async def test_a_server_has_a_limit_of_attempts_and_fails_with_its_last_one(hedge, attempts):
    await late(hedge, "a", "a", "a")
    assert len(attempts) == 2
    for each in attempts:
        each.set_exception(ConnectionError())
    with pytest.raises(ConnectionError):
        await hedge.add("a", 3600)
