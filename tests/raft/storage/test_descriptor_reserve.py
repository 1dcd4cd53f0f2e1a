"""The log goes on when connections have taken all descriptors."""

import os
import resource
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from raftreg.raft.storage.real_disk import DescriptorReserve, RealDisk


class Others:
    """File descriptors of the rest of the process."""

    def __init__(self) -> None:
        self._held: list[int] = []

    def take_all(self) -> None:
        """Takes every descriptor that is free."""
        with suppress(OSError):
            while True:
                self._held.append(os.open(os.devnull, os.O_RDONLY))

    def give_back(self) -> None:
        """Closes them."""
        while self._held:
            os.close(self._held.pop())


@pytest.fixture
def others() -> Iterator[Others]:
    """A process that may have few descriptors more than it has."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    # The limit is one on numbers, and earlier tests may have left gaps below the highest.
    highest = max(int(each.name) for each in Path("/dev/fd").iterdir())
    resource.setrlimit(resource.RLIMIT_NOFILE, (highest + 40, before[1]))
    found = Others()
    try:
        yield found
    finally:
        found.give_back()
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


def _call_soon(callback: Callable[[], None]) -> None:
    """There is no loop: `wait_idle` delivers."""
    del callback


def test_segments_are_opened_although_no_descriptor_is_free(tmp_path: Path, others: Others) -> None:
    """Several segments in a row, each closed before the next but one, and snapshots are written."""
    disk = RealDisk.open(tmp_path, _call_soon)
    others.take_all()
    last = disk.open_append("segment-0")
    for number in range(1, 40):
        handle = disk.open_append(f"segment-{number}")
        handle.write(b"record")
        disk.sync_now(handle)
        last.close()
        others.take_all()
        last = handle
        disk.write_durably("snapshot", b"%d" % number)
        others.take_all()
    assert disk.read("snapshot") == b"39"
    assert len(disk.list()) == 41
    last.close()
    disk.close()


def test_an_empty_reserve_says_what_is_missing(others: Others) -> None:
    """Other failures pass through at once; a reserve that was used up fills again."""
    reserve = DescriptorReserve(size=1)
    others.take_all()

    def opened() -> int:
        return os.open(os.devnull, os.O_RDONLY)

    first = reserve.run(opened)
    with pytest.raises(OSError, match="Too many open files"):
        reserve.run(opened)
    os.close(first)
    reserve.refill()
    os.close(reserve.run(opened))
    reserve.refill()
    with pytest.raises(FileNotFoundError):
        reserve.run(lambda: os.open("/nowhere/at/all", os.O_RDONLY))
    reserve.close()
