"""Connects sessions to a server."""

from raftreg.server.context import Context
from raftreg.server.parts import Parts
from raftreg.server.sessions.routes import Sessions
from raftreg.server.store import Stores


def setup(context: Context, parts: Parts, stores: Stores) -> None:
    """Serve sessions. Their leases belong to the subject `expiry`."""
    parts.add_routes(stores.routes_of(Sessions(context, stores)))
