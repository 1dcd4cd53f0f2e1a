"""Connects the history of changes to a server."""

from pathlib import Path

from raftreg.server.context import Context
from raftreg.server.history.exchange import Exchange
from raftreg.server.history.metrics import HistoryCollector
from raftreg.server.history.past_routes import PastRoutes
from raftreg.server.history.recorder import Recorder
from raftreg.server.history.routes import HistoryRoutes
from raftreg.server.history.why_routes import WhyRoutes
from raftreg.server.parts import Parts


def setup(context: Context, parts: Parts, directory: Path | None) -> Recorder:
    """Record changes in a directory (None: no history), and answer questions about the past."""
    replica = context.replica
    recorder = Recorder(directory, context.settings.history, context.machine, context.clock)
    past = PastRoutes(context, recorder)
    parts.routes(past, HistoryRoutes(context, recorder), WhyRoutes(context, recorder))
    parts.wrap_routes(past.wrap)
    parts.loop("history exchange", Exchange(replica, context.leader, recorder).run)
    parts.metrics(HistoryCollector(recorder))
    parts.on_start(lambda: recorder.start(replica.status().id, replica.cluster_time_ms))
    parts.on_stop(recorder.stop)
    return recorder
