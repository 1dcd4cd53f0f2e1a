"""Connects the mesh's certificates and the statistics of its calls to a server."""

from functools import partial
from typing import NamedTuple

from raftreg.server.context import Context
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.mesh.ca_routes import ConnectAuthority
from raftreg.server.mesh.call_records import CallRecords
from raftreg.server.mesh.certificate_issuer import CertificateIssuer
from raftreg.server.mesh.gateway_routes import Gateways
from raftreg.server.mesh.reach import MeshReach
from raftreg.server.mesh.root_expiry import ending_root
from raftreg.server.mesh.root_upkeep import expire_roots
from raftreg.server.mesh.routes import CallRecordRoutes
from raftreg.server.mesh.service_history import ServiceHistory
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule, Section


class Mesh(NamedTuple):
    """The leader's knowledge of calls: recent ones, earlier ones, and those that are cut off."""

    records: CallRecords
    history: ServiceHistory
    reach: MeshReach


def setup_authority(context: Context, parts: Parts) -> CertificateIssuer:
    """Issue the certificates of the mesh, and remove its replaced roots."""
    issuer = CertificateIssuer(
        context.replica,
        context.machine,
        context.writes,
        context.clock,
        context.new_id,
        datacenter=context.settings.datacenter,
        timeout_s=context.settings.http.read_timeout_s,
    )
    parts.routes(ConnectAuthority(context, issuer))
    context.upkeep.add("mesh roots", partial(expire_roots, context))
    parts.problems(Rule("mesh root", lambda now: [ending_root(now.state, now.wall_s)]))
    return issuer


def setup(context: Context, parts: Parts, remotes: Remotes) -> Mesh:
    """Collect the reports of proxies, and find calls that fail or are cut off."""
    leadership, leader = context.leadership, context.leader
    machine, clock = context.machine, context.clock
    records = CallRecords(leadership, leader, machine, clock)
    history = ServiceHistory(leadership, leader, machine, records, clock, context.reads.rendered)
    reach = MeshReach(context, records, remotes)
    parts.routes(Gateways(context), CallRecordRoutes(context, records, history))
    parts.duty("call records", records.run)
    parts.duty("service history", history.run)
    parts.problems(
        Rule("calls", records.problems, Section.CALLS, from_memory=True),
        Rule("routes", reach.problems, Section.ROUTES, from_memory=True),
    )
    parts.on_stop(records.close)
    return Mesh(records, history, reach)
