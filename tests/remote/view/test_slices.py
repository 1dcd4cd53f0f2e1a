"""A view takes much content in slices, between which other tasks run."""

import asyncio
from random import Random

import msgspec
import pytest

from raftreg.client.api import RegistryClient
from raftreg.core.view.delta import CatalogDelta
from raftreg.model import Node
from raftreg.remote.view.catalog_view import SLICE_BYTES, CatalogView
from raftreg.runtime.clock import ManualClock
from raftreg.schema.view_frames import deltas_frame, reset_frame


def saved(hosts: int) -> list[bytes]:
    """Return the frames of a content in which each host fills a slice."""
    meta = {"note": "x" * SLICE_BYTES}
    rows = (Node(name=f"n{number}", address="10.0.0.1", meta=meta) for number in range(hosts))
    deltas = (CatalogDelta(kind="node", node=row.name, row=row, index=5) for row in rows)
    return [data[4:] for data in (reset_frame(5, "e1"), *(deltas_frame(5, [d]) for d in deltas))]


@pytest.fixture
def view() -> CatalogView:
    """Return an empty view."""
    return CatalogView(RegistryClient([], may_be_empty=True), ManualClock(), Random(1))


async def test_other_tasks_run_during_a_restore_and_see_no_part_of_it(view: CatalogView) -> None:
    seen = []
    async with asyncio.TaskGroup() as tasks:
        restoring = tasks.create_task(view.restore_in_slices(saved(10), 7.0))
        while not restoring.done():
            seen.append(len(view.catalog.nodes))
            await asyncio.sleep(0)
    assert len(seen) > 10
    assert set(seen) == {0}
    assert (len(view.catalog.nodes), view.epoch, view.age_s) == (10, "e1", 7.0)


async def test_an_invalid_frame_leaves_the_view_unchanged(view: CatalogView) -> None:
    with pytest.raises(msgspec.DecodeError):
        await view.restore_in_slices([*saved(2), b"\xc1"], 0.0)
    assert (view.catalog.nodes, view.epoch, view.age_s) == ({}, "", None)
