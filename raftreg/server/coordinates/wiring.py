"""Connects network coordinates to a server."""

from raftreg.server.context import Context
from raftreg.server.coordinates.routes import CoordinateRoutes
from raftreg.server.coordinates.updates import CoordinateQueue
from raftreg.server.parts import Parts


def setup(context: Context, parts: Parts) -> CoordinateQueue:
    """Serve coordinates, and write their updates in batches."""
    queue = CoordinateQueue(context.writes)
    parts.routes(CoordinateRoutes(context, queue))
    parts.loop("coordinates", queue.run)
    return queue
