"""The part of a proxy's configuration for an outside service. Pure."""

from __future__ import annotations

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import LOCAL
from raftreg.mesh.outside import Outside, tls_of


def outside_of(linked: LinkedService, caller: str, entries: ConfigTable) -> Outside:
    """Return how the proxy of a caller calls a listed service."""
    service = linked["Name"]
    covering = intentions.matching_destination(entries, service)
    return Outside(
        tls=tls_of(linked),
        keeps_host=linked.get("DisableAutoHostRewrite", False),
        intentions=tuple(
            msgspec.structs.replace(each, peer="")
            for each in intentions.for_datacenter(entries, covering, LOCAL)
            if fold(each.source) in (fold(caller), intentions.WILDCARD)
        ),
        needs_token=bool((entries.of_service(SERVICE_INTENTIONS, service) or {}).get("JWT")),
    )
