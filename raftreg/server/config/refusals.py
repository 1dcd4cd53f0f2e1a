"""Explains why the trial of a write would break a discovery chain. Pure."""

import re
from collections.abc import Collection

from msgspec.structs import replace

from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.core.config.entries import INGRESS_GATEWAY, SERVICE_INTENTIONS
from raftreg.core.config.entry_graph import ingress_protocols
from raftreg.core.config.entry_table import CHAIN_KINDS, ConfigTable, Key
from raftreg.core.config.intentions import needs_http
from raftreg.core.results import Refused
from raftreg.wording import listed


def explained(
    refused: Refused, table: ConfigTable, keys: Collection[Key], rights: Rights
) -> Refused:
    """Add the entries that are not in the write, and may need the old values.

    A refusal that names a hidden service gets another text, since readers may make plans.
    """
    if refused.code != "graph":
        return refused

    def shows(service: str) -> bool:
        return rights.allows(Resource.SERVICE, service, Level.READ)

    position, _, text = refused.message.partition(": ")
    services = dict.fromkeys(re.findall(r'(?:service|chain) "(.*?)"', text))
    in_cycle = (
        word for word in re.findall(r"[\w-]+", text) if table.resolver(word) or table.splitter(word)
    )
    if not all(map(shows, (*services, *in_cycle))):
        hidden = "this would break the discovery chain of a service that the token may not read"
        return replace(refused, message=f"{position}: {hidden}")
    users = [(kind, name) for name in services for kind in CHAIN_KINDS]
    if "protocol" in text:
        users += [(SERVICE_INTENTIONS, name) for name in services if needs_http(table, name)]
        edges = filter(shows, table.names(INGRESS_GATEWAY))
        users += [
            (INGRESS_GATEWAY, it) for it in edges if services.keys() & ingress_protocols(table, it)
        ]
    others = [" ".join(key) for key in users if key in table and key not in keys]
    hint = f". These entries would stay as they are: {listed(others)}" if others else ""
    return replace(refused, message=refused.message + hint)
