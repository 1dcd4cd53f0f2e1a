"""The view on disk: what is restored, and what is not."""

from pathlib import Path
from random import Random

import pytest

from raftreg.client.api import RegistryClient
from raftreg.core.access.feed import AclDelta
from raftreg.core.access.records import AclSettings, Mode
from raftreg.core.catalog.table import Catalog
from raftreg.core.view.delta import CatalogDelta
from raftreg.model import Check, Node, ServiceInstance
from raftreg.remote.view import saved_view
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.remote.view.saved_view import FILE_NAME, SavedView
from raftreg.runtime.clock import ManualClock
from raftreg.schema.view_frames import acl_frames, deltas_frame, reset_frame


class Agent:
    """A view with its file, at a start of an agent."""

    def __init__(self, directory: Path, clock: ManualClock) -> None:
        self.view = CatalogView(RegistryClient([], may_be_empty=True), clock, Random(1))
        self.saved = SavedView(directory, self.view, clock)

    async def receive(self, *names: str) -> None:
        """Receive a catalog with these nodes, and the mode of access control."""
        rows = [
            CatalogDelta(kind="node", node=name, row=Node(name=name, address="10.0.0.1"), index=7)
            for name in names
        ]
        mode = AclDelta("settings", "", AclSettings(mode=Mode.ENFORCE))
        content = [reset_frame(9, "e1"), deltas_frame(9, rows), *acl_frames(9, [mode])]
        await self.view.restore_in_slices([data[4:] for data in content], 0.0)


async def started(directory: Path, clock: ManualClock) -> Agent:
    agent = Agent(directory, clock)
    await agent.saved.load_access()
    await agent.saved.load_catalog()
    return agent


def names_in(directory: Path) -> list[str]:
    """List a directory."""
    return [path.name for path in directory.iterdir()]


async def test_a_view_is_restored_with_its_age(tmp_path: Path) -> None:
    """The age grows while the agent does not run, also if only the age was written last."""
    clock = ManualClock()
    first = await started(tmp_path, clock)
    await first.receive("n1")
    clock.advance(5)
    await first.saved.save()
    written = (tmp_path / FILE_NAME).stat().st_ino
    clock.advance(5)
    await first.saved.save()
    assert (tmp_path / FILE_NAME).stat().st_ino == written
    clock.advance(60)
    second = await started(tmp_path, clock)
    assert set(second.view.catalog.nodes) == {"n1"}
    assert second.view.acl.settings.mode is Mode.ENFORCE
    assert (second.view.epoch, second.view.catalog.index) == ("e1", 9)
    assert second.view.age_s == pytest.approx(70, abs=0.01)


@pytest.mark.parametrize("at", [0, 20, 60, -1])
async def test_a_damaged_file_is_ignored(tmp_path: Path, at: int) -> None:
    """The agent starts as without one."""
    first = await started(tmp_path, ManualClock())
    await first.receive("n1")
    await first.saved.save()
    data = bytearray((tmp_path / FILE_NAME).read_bytes())
    data[at] ^= 1
    (tmp_path / FILE_NAME).write_bytes(data)
    second = await started(tmp_path, ManualClock())
    assert (second.view.epoch, second.view.age_s) == ("", None)


@pytest.fixture
async def upgraded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Agent:
    """An agent that has started from a file of version 1, with an instance and its check."""
    catalog = Catalog()
    catalog.load(
        [Node(name="n1", address="10.0.0.1")],
        [ServiceInstance(node="n1", id="web-1", name="web")],
        [Check(node="n1", check_id="alive", service_id="web-1")],
    )
    frames = [reset_frame(9, "e1"), deltas_frame(9, catalog.rows())]
    with monkeypatch.context() as patch:
        patch.setattr(saved_view, "_MAGIC", b"raftreg view 1\n")
        saved_view.write_file(tmp_path / FILE_NAME, saved_view._time_field(0), frames)
    return await started(tmp_path, ManualClock())


async def test_a_file_of_version_1_is_read_and_replaced(tmp_path: Path, upgraded: Agent) -> None:
    await upgraded.saved.save()
    assert (tmp_path / FILE_NAME).read_bytes().startswith(b"raftreg view 2\n")
    catalog = (await started(tmp_path, ManualClock())).view.catalog
    (instance,) = catalog.instances("web")
    assert [row.check_id for row in catalog.health_checks(instance)] == ["alive"]


async def test_a_cut_file_is_ignored(tmp_path: Path, upgraded: Agent) -> None:
    await upgraded.saved.save()
    data = (tmp_path / FILE_NAME).read_bytes()
    for size in range(0, len(data), 17):
        (tmp_path / FILE_NAME).write_bytes(data[:size])
        assert (await started(tmp_path, ManualClock())).view.age_s is None


@pytest.mark.parametrize("dictionaries", [[], [b"short"], [bytes(500)]])
async def test_invalid_rows_are_noticed_at_the_start_despite_a_valid_checksum(
    tmp_path: Path, upgraded: Agent, dictionaries: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    _, pages = upgraded.view.catalog.packed_checks.exported()
    monkeypatch.setattr(
        upgraded.view.catalog.packed_checks, "exported", lambda: (dictionaries, pages)
    )
    await upgraded.saved.save()
    assert (await started(tmp_path, ManualClock())).view.age_s is None


async def test_a_large_view_is_saved_less_often(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise each host would write it to disk every 30 seconds."""
    agent = await started(tmp_path, ManualClock())
    await agent.receive("n1")
    await agent.saved.save()
    assert agent.saved.pause_s == saved_view.SAVE_EVERY_S
    monkeypatch.setattr(saved_view, "BYTES_PER_S_MAX", 1)
    assert agent.saved.pause_s > saved_view.SAVE_EVERY_S


async def test_a_view_that_is_too_large_does_not_replace_the_last_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The former file stays, and no temporary file."""
    agent = await started(tmp_path, ManualClock())
    await agent.receive("n1")
    await agent.saved.save()
    monkeypatch.setattr(saved_view, "BYTES_MAX", 10)
    await agent.receive("n1", "n2")
    await agent.saved.save()
    assert names_in(tmp_path) == [FILE_NAME]
    assert set((await started(tmp_path, ManualClock())).view.catalog.nodes) == {"n1"}


async def test_a_restored_view_is_not_written_again(tmp_path: Path) -> None:
    first = await started(tmp_path, ManualClock())
    await first.receive("n1")
    await first.saved.save()
    written = (tmp_path / FILE_NAME).stat().st_ino
    await (await started(tmp_path, ManualClock())).saved.save()
    assert (tmp_path / FILE_NAME).stat().st_ino == written
