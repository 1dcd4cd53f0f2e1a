"""Connects prepared queries to a server."""

from raftreg.server.context import Context
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.parts import Parts
from raftreg.server.prepared_queries.execution import QueryRunner
from raftreg.server.prepared_queries.routes import PreparedQueries


def setup(context: Context, parts: Parts, remotes: Remotes) -> QueryRunner:
    """Serve prepared queries. Returns their runner, which DNS uses, too."""
    runner = QueryRunner(
        context.machine,
        context.rng,
        context.authorizer,
        datacenter=context.settings.datacenter,
        node=context.settings.node,
    )
    runner.others = remotes.catalogs
    parts.routes(PreparedQueries(context, runner, remotes))
    return runner
