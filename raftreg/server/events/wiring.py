"""Connects user events to a server."""

from raftreg.server.context import Context
from raftreg.server.events.routes import Events
from raftreg.server.parts import Parts


def setup(context: Context, parts: Parts) -> None:
    """Serve events."""
    parts.routes(Events(context))
