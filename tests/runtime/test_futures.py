import asyncio

import pytest

from raftreg.runtime.futures import outcome_of


async def test_a_cancelled_waiter_leaves_the_future_and_logs_no_later_error():
    loop, logged = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: logged.append(context))
    future = loop.create_future()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await outcome_of(future)
    loop.call_soon(future.set_exception, ConnectionResetError())
    with pytest.raises(ConnectionResetError):
        await outcome_of(future)
    assert logged == []
