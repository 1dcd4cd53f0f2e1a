"""Connects the feed for agents to a server."""

from raftreg.server.context import Context
from raftreg.server.parts import Parts
from raftreg.server.view.writer import ViewWriter


def setup(context: Context, parts: Parts) -> ViewWriter:
    """Send the changes of the catalog to the streams of agents."""
    views = ViewWriter(context.feed, context.replica.status, context.authorizer)
    parts.metrics(views)
    return views
