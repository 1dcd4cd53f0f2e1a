"""Connects the migration from Consul to a server."""

from raftreg.server.context import Context
from raftreg.server.migration.consul import Consul
from raftreg.server.migration.routes import SharedKeyRoutes
from raftreg.server.migration.shared_keys import SharedStore
from raftreg.server.parts import Parts
from raftreg.server.store import Stores


def setup(context: Context, parts: Parts) -> Stores:
    """Let Consul answer for the keys and sessions that it owns. Returns the choice of the store."""
    settings, reads, writes = context.settings, context.reads, context.writes
    consul = Consul(settings.consul, settings.http, context.clock, context.rng)
    shared = SharedStore(consul, reads, writes, context.new_id, settings.http.write_timeout_s)
    parts.routes(SharedKeyRoutes(context))
    parts.on_stop(consul.close)
    return Stores(reads, writes, shared)
