"""Connects transactions to a server."""

from raftreg.server.context import Context
from raftreg.server.parts import Parts
from raftreg.server.store import Stores
from raftreg.server.txn.routes import Transactions


def setup(context: Context, parts: Parts, stores: Stores) -> None:
    """Serve transactions."""
    parts.routes(Transactions(context, stores))
