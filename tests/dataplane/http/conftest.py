"""Runs each test on both event loops, as the transports of uvloop and asyncio differ."""

import asyncio
from collections.abc import Callable, Mapping

import pytest
import uvloop


def pytest_asyncio_loop_factories(
    config: pytest.Config, item: pytest.Item
) -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Return the event loops."""
    del config
    if any("virtual_time" in mark.args for mark in item.iter_markers("usefixtures")):
        return {"asyncio": asyncio.new_event_loop}  # uvloop has its clock in C
    return {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}
