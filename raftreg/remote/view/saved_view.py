"""The view on disk, so that an agent that starts without servers answers and decides as before.

The file has the time at which the content was last known to be current, with a CRC-32, then the
frames, and their SHA-256. The frames are those of the feed, but since version 2 a packed catalog
is in `packed_frames`. A new content is a new file, which replaces the old one.

Restoring a large catalog takes seconds. So the tables of access control, which are the first
frames, are restored by themselves before the agent takes requests.
"""

import asyncio
import hashlib
import zlib
from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, islice
from pathlib import Path
from typing import Final

import msgspec
import structlog

from raftreg.core.access import feed as acl_feed
from raftreg.core.access.table import AclTable
from raftreg.core.catalog.table import Catalog
from raftreg.core.view.packed_catalog import PackedCatalog
from raftreg.problems import Problem
from raftreg.remote.view.catalog_view import CatalogView, Frame
from raftreg.remote.view.packed_frames import packed_frames
from raftreg.runtime.background import finish_in_thread
from raftreg.runtime.clock import Clock
from raftreg.runtime.durable import replacing
from raftreg.schema.view_frames import catalog_frames, content_frames, reset_frame

FILE_NAME: Final = "view.saved"
SAVE_EVERY_S: Final = 30.0
#: Average rate of writes, which makes the time between two saves of a large view longer.
BYTES_PER_S_MAX: Final = 20_000
#: A larger view is not saved.
BYTES_MAX: Final = 512 << 20
_MAGIC: Final = b"raftreg view 2\n"
_FORMER_MAGIC: Final = b"raftreg view 1\n"
_TIME_BYTES: Final = 12

log = structlog.get_logger(__name__)


class SavedView:
    """Saves a view, and reads it at the start.

    Args:
        directory: The agent's data directory.
        view: The view.
        clock: Source of time.
    """

    def __init__(self, directory: Path, view: CatalogView, clock: Clock) -> None:
        self._path = directory / FILE_NAME
        self._view = view
        self._clock = clock
        self._problem = ""
        self._saving = asyncio.Lock()
        #: Version of the content in the file; None before the first save.
        self._saved: Hashable = None
        self._size_bytes = 0
        #: The result of `read_file` and whether it is of version 1, until `load_catalog`.
        self._read: tuple[int, list[memoryview], bool] | None = None

    @property
    def pause_s(self) -> float:
        """Seconds until the next save."""
        return max(SAVE_EVERY_S, self._size_bytes / BYTES_PER_S_MAX)

    async def load_access(self) -> None:
        """Read the file, if there is one, and give the view its tables of access control.

        A damaged file is logged and ignored.
        """
        if not self._path.exists():
            return
        with self._ignoring_damage():
            data = await asyncio.to_thread(self._path.read_bytes)
            current_ms, frames = await asyncio.to_thread(read_file, data)
            self._view.acl = await _access_tables(islice(frames, 1, None))
            self._read = current_ms, frames, data.startswith(_FORMER_MAGIC)

    async def load_catalog(self) -> None:
        """Restore the whole view from the file that `load_access` has read."""
        if self._read is None:
            return
        (current_ms, frames, is_former), self._read = self._read, None
        age_s = max(0.0, self._clock.wall() - current_ms / 1000)
        with self._ignoring_damage():
            await self._view.restore_in_slices(frames, age_s)
            self._saved, self._size_bytes = self._view.version, sum(map(len, frames))
            if is_former:  # replace it at once: by its size, `pause_s` may be an hour
                self._saved = None
            log.info("saved_view_read", age_s=round(age_s), index=self._view.catalog.index)

    @contextmanager
    def _ignoring_damage(self) -> Iterator[None]:
        try:
            yield
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.error("saved_view_ignored", path=str(self._path), error=str(error))  # noqa: TRY400 - the text says it all

    def problems(self) -> Iterator[Problem]:
        """Yield a warning if the last save failed."""
        if self._problem:
            yield Problem(
                "view_not_saved",
                f"The copy of the catalog can't be saved to {self._path}: {self._problem}. After a "
                "restart without servers, this host would have an older copy, or none.",
                "Free space there, or make it writable.",
                warning=True,
            )

    async def run(self) -> None:
        """Save the view when it has content, and then every `pause_s`, until cancelled."""
        await self._view.ready.wait()
        while True:
            await self.save()
            await asyncio.sleep(self.pause_s)

    async def save(self) -> None:
        """Write the view to disk, if it has content. Errors are logged once.

        If only its age has changed, only that is written.
        """
        async with self._saving:
            await self._save()

    async def _save(self) -> None:
        view, age_s = self._view, self._view.age_s
        if age_s is None or not view.is_age_known:
            return
        time = _time_field(int((self._clock.wall() - age_s) * 1000))
        version = view.version
        try:
            if version == self._saved:
                await finish_in_thread(_write_time, self._path, time)
                self._problem = ""
                return
            catalog, index = view.catalog, view.catalog.index
            frames = content_frames(index, Catalog(), view.config, view.acl)
            if isinstance(catalog, PackedCatalog):
                rows = packed_frames(catalog)
            else:
                rows = catalog_frames(index, catalog)
            parts = chain(
                [reset_frame(index, view.epoch, is_complete=view.is_complete)], frames, rows
            )
            self._size_bytes = await finish_in_thread(write_file, self._path, time, parts)
            self._saved, self._problem = version, ""
        except (OSError, ValueError) as error:
            if self._problem != str(error):
                self._problem = str(error)
                log.warning("view_not_saved", path=str(self._path), error=str(error))


async def _access_tables(frames: Iterable[memoryview]) -> AclTable:
    """Return the tables in the first frames. Other tasks run after each frame."""
    table = AclTable()
    for data in frames:
        frame = msgspec.msgpack.decode(data, type=Frame)
        if frame.kind != "acl":
            break
        for delta in acl_feed.decode_deltas(frame.entries):
            acl_feed.apply_delta(table, delta, frame.index)
        await asyncio.sleep(0)
    return table


def write_file(path: Path, time: bytes, frames: Iterable[bytes]) -> int:
    """Write a content to a temporary file, sync it, and rename it to `path`.

    Returns:
        Size of the content.

    Raises:
        OSError: It can't be written.
        ValueError: It is larger than `BYTES_MAX`.
    """
    digest, size_bytes = hashlib.sha256(), 0
    with replacing(path) as file:
        file.write(_MAGIC + time)
        for frame in frames:
            digest.update(frame)
            size_bytes += len(frame)
            if size_bytes > BYTES_MAX:
                raise ValueError(f"it has more than {BYTES_MAX} bytes")
            file.write(frame)
        file.write(digest.digest())
    return size_bytes


def _time_field(current_ms: int) -> bytes:
    data = current_ms.to_bytes(8, "big")
    return data + zlib.crc32(data).to_bytes(4, "big")


def _write_time(path: Path, time: bytes) -> None:
    """Replace the time in the file. Without a sync: after a crash the view may count as older."""
    with path.open("r+b") as file:
        file.seek(len(_MAGIC))
        file.write(time)


def read_file(data: bytes) -> tuple[int, list[memoryview]]:
    """Return the content of a file.

    Returns:
        Time at which the content was known to be current, in milliseconds since the Unix epoch, and
        the frames without their lengths.

    Raises:
        ValueError: The file is damaged, or of another version.
    """
    if not data.startswith((_MAGIC, _FORMER_MAGIC)):
        raise ValueError("it has another format")
    start = len(_MAGIC) + _TIME_BYTES
    time, body, digest = data[len(_MAGIC) : start], memoryview(data)[start:-32], data[-32:]
    current_ms = int.from_bytes(time[:8], "big")
    if _time_field(current_ms) != time or hashlib.sha256(body).digest() != digest:
        raise ValueError("it is damaged")
    return current_ms, list(_frames(body))


def _frames(body: memoryview) -> Iterator[memoryview]:
    while body:
        end = 4 + int.from_bytes(body[:4], "big")
        yield body[4:end]
        body = body[end:]
