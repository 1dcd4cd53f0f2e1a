"""Connects keys to a server."""

from raftreg.server.context import Context
from raftreg.server.kv.routes import KV
from raftreg.server.kv.tombstones import Tombstones
from raftreg.server.parts import Parts
from raftreg.server.store import Stores


def setup(context: Context, parts: Parts, stores: Stores) -> None:
    """Serve keys, and delete their old tombstones."""
    tombstones = Tombstones(context.upkeep, context.machine, context.clock)
    parts.add_routes(stores.routes_of(KV(context, stores)))
    parts.loop("tombstones", tombstones.run)
    context.upkeep.add("tombstones", tombstones.reap)
