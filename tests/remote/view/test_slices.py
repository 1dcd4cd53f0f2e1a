"""A view takes much content in slices, between which other tasks run."""

import asyncio
from random import Random

import msgspec
import pytest

from raftreg.client.api import RegistryClient
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes
from raftreg.core.view.delta import CatalogDelta
from raftreg.model import Check, Node, ServiceInstance
from raftreg.remote.view.catalog_view import SLICE_BYTES, CatalogView
from raftreg.runtime import slices
from raftreg.runtime.clock import ManualClock
from raftreg.schema.view_frames import deltas_frame, frame, reset_frame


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


def _sync(server: Catalog, changes: Changes) -> None:
    server.put_node(Node(name="full", address=""), 6, changes)
    server.put_check(Check(node="full", check_id="own"), 6, changes)
    for row_id in map(str, range(2000)):
        server.put_service(ServiceInstance(node="full", id=row_id, name="web"), 6, changes)
        server.put_check(Check(node="full", check_id=row_id, service_id=row_id), 6, changes)


async def test_a_large_entry_is_applied_in_slices_and_takes_effect_whole(view, monkeypatch):
    monkeypatch.setattr(slices, "SLICE_S", 0)
    await view.restore_in_slices(saved(1), 0.0)
    server, added, removed = Catalog(), Changes(), Changes()
    _sync(server, added)
    server.delete_node("full", 7, removed)
    for index, changes, before, after in ((6, added, 0, 2000), (7, removed, 2000, 0)):
        former, seen = view.catalog, []
        async with asyncio.TaskGroup() as tasks:
            woken = tasks.create_task(view.hub.wait([("checks", "web")], 10))
            data = deltas_frame(index, changes.deltas)[4:]
            receiving = tasks.create_task(view._receive(data, "server"))
            while not receiving.done():
                seen.append((view.catalog.index, view.catalog.instance_count, woken.done()))
                await asyncio.sleep(0)
            await view._receive(frame({"kind": "beat", "index": index})[4:], "server")
        assert len(seen) > 2 * len(changes.deltas)  # each row is decoded in one, applied in another
        assert set(seen) == {(index - 1, before, False)}
        assert woken.result()
        assert (view.catalog.index, len(view.catalog.instances("web"))) == (index, after)
        assert len(former.instances("web")) == before


async def test_a_large_entry_is_dropped_if_its_stream_breaks(view: CatalogView) -> None:
    await view.restore_in_slices(saved(1), 0.0)
    _sync(Catalog(), changes := Changes())
    await view._receive(deltas_frame(6, changes.deltas)[4:], "first")
    for kind in ("resume", "beat"):
        await view._receive(frame({"kind": kind, "index": 5})[4:], "behind")
    assert (view.catalog.index, view.catalog.instances("web")) == (5, [])
