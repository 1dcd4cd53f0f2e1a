"""Declarations of the commands for network coordinates."""

from typing import Final

from raftreg.core.commands import CoordinateUpdate
from raftreg.core.coordinates import operations
from raftreg.core.declaration import Declaration

COMMANDS: Final = (Declaration(CoordinateUpdate, operations.update),)
