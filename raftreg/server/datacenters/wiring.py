"""Connects other datacenters to a server."""

from pathlib import Path
from typing import NamedTuple

from raftreg.server.context import Context
from raftreg.server.datacenters.agent_routes import RemoteRowRoutes
from raftreg.server.datacenters.expiries import expiring_anchors
from raftreg.server.datacenters.guests import Guests
from raftreg.server.datacenters.joining import DatacenterJoins
from raftreg.server.datacenters.outages import outages
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.datacenters.router import ServerRouter
from raftreg.server.datacenters.routes import DatacenterRoutes, datacenter_json
from raftreg.server.mesh.certificate_issuer import CertificateIssuer
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule


class Datacenters(NamedTuple):
    """The other datacenters, and the router that keeps requests for them from local handlers."""

    remotes: Remotes
    router: ServerRouter


def setup(
    context: Context, parts: Parts, issuer: CertificateIssuer, copies_dir: Path | None
) -> Datacenters:
    """Join and follow other datacenters. Without `copies_dir` their catalogs are only in memory."""
    remotes = Remotes(context, context.rng, copies_dir)
    guests = Guests(context, remotes)
    parts.routes(
        guests,
        RemoteRowRoutes(context, remotes),
        DatacenterRoutes(context, remotes),
        DatacenterJoins(context, remotes, issuer, context.rng),
    )
    parts.loop("datacenters", remotes.run)
    parts.problems(
        Rule("anchors", expiring_anchors),
        Rule(
            "datacenters",
            lambda now: outages(
                [datacenter_json(each, now.state.acl) for each in remotes.nearest_first()]
            ),
        ),
    )
    parts.metrics(remotes)
    return Datacenters(remotes, ServerRouter(context, remotes, guests))
