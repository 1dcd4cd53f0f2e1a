"""Connects snapshots and backups to a server."""

from pathlib import Path

from raftreg.server.context import Context
from raftreg.server.parts import Parts
from raftreg.server.snapshots.backups import Backups
from raftreg.server.snapshots.metrics import BackupCollector
from raftreg.server.snapshots.routes import Snapshots
from raftreg.server.snapshots.undo_files import UndoFiles


def setup(context: Context, parts: Parts, undo_dir: Path | None) -> Backups:
    """Serve snapshots and write backups. `undo_dir` gets the state before each restore."""
    backups = Backups(context.settings, context.replica, context.machine, context.clock)
    undo_files = UndoFiles(context, undo_dir)
    parts.routes(Snapshots(context, undo_files))
    parts.loop("backups", backups.run)
    parts.loop("undo files", undo_files.run)
    parts.metrics(BackupCollector(backups))
    return backups
