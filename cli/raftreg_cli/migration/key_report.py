"""Counts the shared keys of each owner."""

from raftreg.client.api import RegistryClient
from raftreg.core.migration.shared_keys import RESERVED
from raftreg_cli.migration.key_copies import LOST
from raftreg_cli.migration.key_owners import KeyOwners
from raftreg_cli.migration.report import KeyReport


async def key_report(
    bridge: str, raftreg: RegistryClient, consul: RegistryClient
) -> KeyReport | None:
    """Return the owners of keys; None if the bridge shares none."""
    shared = (await KeyOwners(raftreg, consul).read()).shared
    if shared is None or shared.bridge != bridge:
        return None
    keys = [key for key in await consul.kv.keys() if not key.startswith(RESERVED)]
    own = sum(map(shared.is_own, keys))
    return KeyReport(
        prefixes=shared.own,
        raftreg=own,
        consul=len(keys) - own,
        lost=len(await raftreg.kv.keys(LOST)),
    )
