"""Declarations of the commands for other datacenters."""

from typing import Final

from raftreg.core.datacenters import writes
from raftreg.core.datacenters.records import (
    DatacenterAdd,
    DatacenterGrant,
    DatacenterRefresh,
    DatacenterRemove,
)
from raftreg.core.declaration import Declaration
from raftreg.core.levels import DATACENTERS

COMMANDS: Final = (
    Declaration(DatacenterAdd, writes.add, level=DATACENTERS),
    Declaration(DatacenterGrant, writes.grant, level=DATACENTERS),
    Declaration(DatacenterRefresh, writes.refresh, level=DATACENTERS),
    Declaration(DatacenterRemove, writes.remove, level=DATACENTERS),
)
