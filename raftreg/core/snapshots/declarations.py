"""Declarations of the commands for restores."""

from typing import Final

from raftreg.core.commands import RestoreChunk
from raftreg.core.declaration import Declaration
from raftreg.core.snapshots import restore

COMMANDS: Final = (Declaration(RestoreChunk, restore.stage),)
