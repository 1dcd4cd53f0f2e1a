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

COMMANDS: Final = (
    Declaration(DatacenterAdd, writes.add),
    Declaration(DatacenterGrant, writes.grant),
    Declaration(DatacenterRefresh, writes.refresh),
    Declaration(DatacenterRemove, writes.remove),
)
