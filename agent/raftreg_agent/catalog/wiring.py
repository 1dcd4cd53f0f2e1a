"""Sets up the reads of the catalog in `raftreg agent`."""

from raftreg.http.metrics.meter import HttpMeter
from raftreg.remote.forwarding.forwarder import Forwarder
from raftreg.remote.view.catalog_view import CatalogView
from raftreg_agent.catalog.discovery import ViewSource, agent_discovery_routes
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import AppParts, Context


def setup(
    context: Context,
    parts: AppParts,
    view: CatalogView,
    local: LocalAgent,
    forwarder: Forwarder,
    meter: HttpMeter,
) -> ViewSource:
    """Answer reads from the view where they allow it, and report lookups that find nothing."""
    settings = context.settings
    source = ViewSource(view, settings.datacenter, context.clock, context.rng)
    streams_max = settings.http.watchers_max
    parts.add_routes(agent_discovery_routes(view, source, forwarder.handle, streams_max))
    parts.problems(meter.lookups.problems)
    local.watch.looks.append(lambda: meter.lookups.look(view.catalog))
    return source
