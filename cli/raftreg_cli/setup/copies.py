"""Tells a copy of a joined host, as from an image, from the original. Both have the same token."""

from raftreg.client.api import RegistryClient
from raftreg.config.processes import ProcessSettings
from raftreg_agent.registration.node_claim import registered_as, valid_lease
from raftreg_cli.setup.layout import MACHINE, Layout, machine_text


def is_other_machine(layout: Layout) -> bool:
    """Return whether name and id have both changed since the join; either alone may change."""
    path = layout.config / MACHINE
    return path.exists() and set(path.read_text().split()).isdisjoint(machine_text().split())


async def lives_elsewhere(client: RegistryClient, settings: ProcessSettings) -> bool:
    """Return whether the node of this host is alive at another address. Raises `RaftregError`."""
    node = await registered_as(client, settings.node)
    return bool(node and node.address != settings.address and await valid_lease(client, node))
