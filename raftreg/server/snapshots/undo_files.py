"""The snapshots that a server saves before each restore, so that the restore can be undone."""

import asyncio
from pathlib import Path
from typing import Final

from raftreg.errors import NotFound
from raftreg.server.context import Context
from raftreg.server.snapshots.archive import Meta, in_thread
from raftreg.server.snapshots.backup_files import BackupFiles

#: Someone who tries several backups in a hurry must not lose the state before the first one.
KEPT_MAX: Final = 10
#: The files have secrets and erased values, so they don't stay for ever.
KEPT_S: Final = 7 * 86_400.0
_CHECK_S: Final = 600.0


class UndoFiles:
    """Writes and deletes these files.

    Args:
        context: The parts of the server.
        directory: For the files; None if this server has no disk.
    """

    def __init__(self, context: Context, directory: Path | None) -> None:
        self._context, self._directory = context, directory

    async def save(self) -> Path:
        """Write the present state, and return the absolute path. Raises as `BackupFiles` does."""
        context, files = self._context, self._files()
        await asyncio.to_thread(files.prepare)
        data_dir = Path(context.settings.data_dir)
        await asyncio.to_thread(files.check_room, context.machine.size_bytes, data_dir)
        meta = Meta.of(context.replica.status(), context.clock.wall())
        chunks = context.machine.snapshot()
        path = await in_thread(lambda paused: files.write(chunks, meta, {}, paused))
        await asyncio.to_thread(files.prune, KEPT_MAX)
        return path.absolute()

    async def run(self) -> None:
        """Delete the files that are older than `KEPT_S`, until cancelled."""
        while self._directory is not None:
            await asyncio.to_thread(self._files().expire, self._context.clock.wall() - KEPT_S)
            await asyncio.sleep(_CHECK_S)

    def _files(self) -> BackupFiles:
        if self._directory is None:
            raise NotFound("this server has no data directory")
        return BackupFiles(self._directory, "before", "restore")
