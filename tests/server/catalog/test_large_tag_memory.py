"""A large tag and many checks, as logs of version 0.2 may hold: the tag is never multiplied."""

import tracemalloc
from collections.abc import Iterable, Iterator
from itertools import chain
from random import Random
from unittest.mock import Mock

import msgspec
import pytest

from raftreg.core import levels
from raftreg.core.catalog.digest import node_digest
from raftreg.core.catalog.table import Catalog
from raftreg.core.commands import CatalogVerb, CheckOp, Deregister, Register, Txn, encode
from raftreg.core.results import TxnResult
from raftreg.core.snapshots import decoding, encoding
from raftreg.core.snapshots.tables import Table
from raftreg.core.view.delta import COPY_CHARS_MAX, decode_deltas
from raftreg.model import Check, Node, Status
from raftreg.remote.view.catalog_view import CatalogView, Frame
from raftreg.runtime.clock import SystemClock
from raftreg.schema import view_frames
from raftreg.schema.view_frames import content_frames, reset_frame
from raftreg.server.machine import RegistryMachine
from raftreg.server.view import ViewFeed, feed
from tests.core.registry_rig import web
from tests.support.views import whole_content

NODE = Node(name="n1", address="10.0.0.1")
LARGE = ("x" * 900_000,)
#: The copies of the tag would take 2,700 MB.
MEMORY_BYTES_MAX = 60_000_000


@pytest.fixture
def capped() -> Iterator[None]:
    """Fail the test if it ever holds more than `MEMORY_BYTES_MAX`."""
    tracemalloc.start()
    yield
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak_bytes < MEMORY_BYTES_MAX


class Server:
    """A state machine with its feed, at the feature level of version 0.2."""

    def __init__(self, tags: tuple[str, ...], checks: int) -> None:
        self.machine = RegistryMachine()
        self.machine.raise_level(1)
        self.feed = ViewFeed(self.machine, epoch=lambda: "epoch")
        self.checks = tuple(
            Check(node="n1", check_id=f"c{number}", service_id="web-1") for number in range(checks)
        )
        assert self.run(Register(node=NODE, service=web(tags=tags))) is True
        assert self.run(Register(node=NODE, checks=self.checks)) is True

    def run(self, command):
        """Apply a log entry with one command, and return its result."""
        outcome = self.machine.apply(encode(command), 0)
        self.machine.entry_applied(0)
        return outcome.result

    def changes(self, after: int = 1) -> list[bytes]:
        """Return the frames of all changes after an index."""
        assert after >= self.feed.floor
        return [data for _, data in self.feed.after(after)]


async def view_of(frames: Iterable[bytes]) -> Catalog:
    """Return the catalog that an agent builds from frames."""
    view = CatalogView(Mock(), SystemClock(), Random(0))
    beat = msgspec.msgpack.encode({"kind": "beat", "index": 0})  # completes the last entry
    await view.restore_in_slices(chain((each[4:] for each in frames), [beat]), 0.0)
    return view.catalog


def tags_of_checks(catalog: Catalog) -> set[tuple[str, ...]]:
    """Return the different tags of all checks."""
    return set({id(row.service_tags): row.service_tags for row in catalog.all_checks()}.values())


@pytest.mark.usefixtures("capped")
async def test_the_log_is_applied_and_reaches_agents_and_their_disks() -> None:
    server = Server(LARGE, 3000)
    state = server.machine.state
    assert state.size_bytes < 4_000_000
    whole = whole_content(state, "epoch")
    for frames in (server.changes(), whole):
        catalog = await view_of(frames)
        assert tags_of_checks(catalog) == {LARGE}
    saved = content_frames(state.index, catalog, state.config, state.acl)
    assert tags_of_checks(await view_of([reset_frame(state.index, "epoch"), *saved])) == {LARGE}
    assert node_digest(NODE, catalog.all_services(), catalog.all_checks())


@pytest.mark.usefixtures("capped")
async def test_the_rows_change_their_tags_and_health_and_are_deleted() -> None:
    server, other = Server(LARGE, 3000), ("y" * 900_000,)
    server.machine.raise_level(levels.OLDEST)
    assert server.run(Register(node=NODE, service=web(tags=other))) is True
    healthy = msgspec.structs.replace(server.checks[0], status=Status.PASSING)
    result = server.run(Txn(operations=(CheckOp(verb=CatalogVerb.SET, check=healthy),)))
    assert isinstance(result, TxnResult)
    assert result.ok
    assert tags_of_checks(await view_of(server.changes())) == {other}
    assert server.run(Deregister(node="n1", service_id="web-1")) is True
    assert (await view_of(server.changes())).all_checks() == []


@pytest.mark.usefixtures("capped")
@pytest.mark.parametrize("level", [1, levels.OLDEST])
def test_a_snapshot_has_the_tag_once(level: int) -> None:
    machine = Server(LARGE, 3000).machine
    machine.raise_level(level)
    chunks = list(machine.snapshot())
    assert sum(map(len, chunks)) < 2_000_000
    assert tags_of_checks(decoding.restore(chunks).catalog) == {LARGE}
    assert any(chunk[0] == Table.TAGS_OMITTED for chunk in chunks)


@pytest.mark.usefixtures("capped")
def test_a_snapshot_with_all_copies_opens(monkeypatch: pytest.MonkeyPatch) -> None:
    """Formats 1 and 2 have them."""
    monkeypatch.setattr(encoding, "without_tags", lambda row: row)
    chunks = Server(LARGE, 200).machine.snapshot()
    assert tags_of_checks(decoding.restore(chunks).catalog) == {LARGE}


def test_agents_get_usual_tags_with_each_check() -> None:
    tags = ("t" * (COPY_CHARS_MAX - 1),)
    server = Server(tags, 2)
    frame = msgspec.msgpack.decode(server.changes()[-1][4:], type=Frame)
    assert [delta.row.service_tags for delta in decode_deltas(frame.deltas)] == [tags, tags]


async def test_the_feed_is_bounded_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Agents that are behind its start, or would get too large a frame, load the whole content."""
    monkeypatch.setattr(feed, "RING_BYTES_MAX", 200_000)
    monkeypatch.setattr(view_frames, "DELTAS_BYTES_MAX", 400_000)
    server = Server((), 20)
    noted = [msgspec.structs.replace(row, notes="n" * 60_000) for row in server.checks]
    for row in noted:
        server.run(Register(node=NODE, checks=(row,)))
    index = server.feed.index
    assert len(server.changes(index - 3)) == 3
    assert server.feed.resumes_at(index - 4, "epoch", 0) is None
    server.run(Register(node=NODE, service=web(tags=("new",))))
    assert server.feed.resumes_at(index, "epoch", 0) is None
    whole = whole_content(server.machine.state, "epoch")
    assert max(map(len, whole)) < 400_000
    assert tags_of_checks(await view_of(whole)) == {("new",)}
