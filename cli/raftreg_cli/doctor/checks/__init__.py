"""All checks of `raftreg doctor`, in the order of the report."""

from typing import Final

from raftreg_cli.doctor.checks import access, cluster, datacenters, host
from raftreg_cli.doctor.diagnosis import Check

ALL: Final[tuple[Check, ...]] = (*access.CHECKS, *cluster.CHECKS, *datacenters.CHECKS, *host.CHECKS)
