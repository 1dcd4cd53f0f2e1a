"""Choice of the server that a view follows, frame by frame, with a manual clock."""

import asyncio
from random import Random
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from raftreg.client.api import RegistryClient
from raftreg.core.expiry.hold import SMALL_FLEET
from raftreg.core.view.delta import CatalogDelta, ConfigDelta
from raftreg.errors import ConnectionLost
from raftreg.model import ConfigEntry, Node
from raftreg.remote.view.catalog_view import AT_ONCE_S, BACKOFF, BEHIND_MAX_S, CatalogView, Frame
from raftreg.runtime.clock import ManualClock
from raftreg.schema.view_frames import config_frames, deltas_frame
from tests.support.views import encode_deltas


@pytest.fixture
def clock() -> ManualClock:
    """Return a manual clock."""
    return ManualClock()


@pytest.fixture
def view(clock: ManualClock) -> CatalogView:
    """Return a view with one host, at index 5 of epoch e1."""
    view = CatalogView(RegistryClient(["127.0.0.1:1"]), clock, Random(1))
    row = Node(name="far", address="10.1.1.1", datacenter="dc1")
    rows = encode_deltas([CatalogDelta(kind="node", node="far", row=row, index=5)])
    view._take(Frame(kind="reset", index=5, epoch="e1"), "first")
    view._take(Frame(kind="deltas", index=5, deltas=msgspec.Raw(rows)), "first")
    view._take(Frame(kind="beat", index=5, last_contact_ms=0), "first")
    assert set(view.catalog.nodes) == {"far"}
    return view


def test_two_outages_are_not_one_long_one(view: CatalogView, clock: ManualClock) -> None:
    """A server behind was refused, a good one resumed the view: the next outage starts anew."""
    behind = Frame(kind="reset", index=1, epoch="e1")
    with pytest.raises(ConnectionLost):
        view._take(behind, "behind")
    view._take(Frame(kind="resume", index=5, epoch="e1"), "good")
    clock.advance(10 * BEHIND_MAX_S)
    with pytest.raises(ConnectionLost):
        view._take(behind, "behind")


def test_a_server_without_a_history_is_never_followed(
    view: CatalogView, clock: ManualClock
) -> None:
    """A server that still reads its log has nothing to say, however long that takes."""
    empty = Frame(kind="reset", index=1, epoch="")
    for _ in range(3):
        with pytest.raises(ConnectionLost):
            view._take(empty, "restoring")
        clock.advance(10 * BEHIND_MAX_S)
    assert set(view.catalog.nodes) == {"far"}


@pytest.mark.parametrize("later", [Frame("beat", index=6), Frame("deltas", index=7)])
def test_a_log_entry_takes_effect_whole_or_not_at_all(view: CatalogView, later: Frame) -> None:
    """The stream breaks between a registration and an intention of the same entry."""
    node = CatalogDelta(kind="node", node="new", row=Node(name="new", address="10.1.1.2"), index=6)
    entry = ConfigEntry(kind="service-intentions", name="db", body={"Sources": []})
    encoded = (deltas_frame(6, [node]), *config_frames(6, [ConfigDelta(entry.kind, "db", entry)]))
    frames = [msgspec.msgpack.decode(data[4:], type=Frame) for data in encoded]

    view._take(frames[0], "first")
    assert view.catalog.index == 5
    view._take(Frame(kind="resume", index=5, epoch="e1"), "behind")
    view._take(Frame(kind="beat", index=5), "behind")
    assert (view.catalog.index, set(view.catalog.nodes)) == (5, {"far"})

    for frame in (*frames, later):
        view._take(frame, "behind")
    assert (view.catalog.index, set(view.catalog.nodes)) == (6, {"far", "new"})
    assert view.config.get((entry.kind, "db")) == entry


@pytest.mark.parametrize("hosts", [SMALL_FLEET, 10_000])
async def test_a_large_fleet_spreads_its_probes_and_makes_none_in_a_short_election(
    clock: ManualClock, hosts: int
) -> None:
    client = Mock(request=AsyncMock(side_effect=ConnectionLost("no answer")))
    views = [CatalogView(client, clock, Random(seed)) for seed in range(100)]
    nodes = dict.fromkeys(map(str, range(hosts)), Mock())

    async def probes_after_beat(last_contact_ms: int | None) -> int:
        client.request.reset_mock()
        for each in views:
            each.catalog.nodes = nodes
            await each._leave_if_lagging(Frame("beat", last_contact_ms=last_contact_ms), Mock())
        clock.advance(1.0)
        return client.request.call_count

    if hosts == SMALL_FLEET:
        assert await probes_after_beat(None) == len(views)
        return
    assert [await probes_after_beat(ms) for ms in (None, 0, 0)] == [0, 0, 0]
    counts = [await probes_after_beat(None) for _ in range(11)]
    assert sum(counts) == len(views)
    assert max(counts) < len(views) / 3


@pytest.mark.parametrize("awaits_link", [False, True])
async def test_a_large_fleet_spreads_its_requests_for_streams(monkeypatch, awaits_link) -> None:
    client = Mock(stream=Mock(side_effect=ConnectionLost("no answer")))
    view = CatalogView(client, ManualClock(), Random(1))
    view.catalog.nodes = dict.fromkeys(map(str, range(10_000)), Mock())
    view.awaits_link = lambda: awaits_link
    sleep = AsyncMock(side_effect=[None] * 50 + [asyncio.CancelledError])
    monkeypatch.setattr("raftreg.remote.view.catalog_view.asyncio", Mock(sleep=sleep))
    with pytest.raises(asyncio.CancelledError):
        await view.run()
    waits_s = [call.args[0] for call in sleep.call_args_list]
    if awaits_link:  # the attempts reach no server
        assert 2 < max(waits_s) < 2 + BACKOFF.max_s
    else:
        assert waits_s[0] < 2 + BACKOFF.max_s < 6 < max(waits_s) < 8 + BACKOFF.max_s
    assert client.stream.call_args.kwargs["repeat_s"] == AT_ONCE_S
