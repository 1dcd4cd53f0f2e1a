"""Connects nodes, instances and checks to a server."""

from collections.abc import Callable, Sequence

from raftreg.http.reads.delta_queries import catalog_follower
from raftreg.http.reads.discovery import discovery_routes
from raftreg.http.reads.service_pages import service_pages_routes
from raftreg.server.catalog.agent_routes import Internal
from raftreg.server.catalog.away import away_problems
from raftreg.server.catalog.idle_checks import idle_checks
from raftreg.server.catalog.problems import catalog_problems
from raftreg.server.catalog.routes import Catalog
from raftreg.server.catalog.usage import Usage
from raftreg.server.cluster.members import Member
from raftreg.server.context import Context
from raftreg.server.coordinates.updates import NearSorter
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.expiry.external_ttl import ExternalTtls
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule, Section
from raftreg.server.view.writer import ViewWriter


def setup(
    context: Context,
    parts: Parts,
    external_ttls: ExternalTtls,
    views: ViewWriter,
    remotes: Remotes,
    members: Callable[[], Sequence[Member]],
) -> None:
    """Serve the catalog to clients and to agents, and find its unhealthy hosts."""
    settings, reads = context.settings, context.reads
    follow = catalog_follower(context.streams, reads)
    near = NearSorter(context.machine, settings.node)
    parts.routes(Catalog(context, external_ttls), Usage(context), Internal(context, views))
    parts.add_routes(discovery_routes(reads, follow, near, remotes.catalogs))
    parts.add_routes(service_pages_routes(reads, context.streams))
    parts.problems(
        Rule(
            "external checks",
            lambda now: idle_checks(
                now.state.catalog, now.state.config, enabled=settings.external_checks.enabled
            ),
            Section.HOSTS,
        ),
        Rule(
            "hosts", lambda now: catalog_problems(now.state, members(), now.wall_s), Section.HOSTS
        ),
        Rule("missing hosts", lambda now: away_problems(now.state), Section.HOSTS),
    )
