"""Sets up the contact with the cluster: its servers, their CA, and reports to the leader."""

from functools import partial

from raftreg.remote.servers import ServerFinder
from raftreg_agent.cluster.changed_tls import ChangedTls
from raftreg_agent.cluster.connections import Connections
from raftreg_agent.cluster.problem_reports import report_problems
from raftreg_agent.cluster.trust import Trust
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import AppParts, Context


def setup(
    context: Context, parts: AppParts, connections: Connections, local: LocalAgent
) -> ServerFinder:
    """Follow the list of servers. Follow their CA, too, if its successor can be kept."""
    settings, view, client = context.settings, connections.view, connections.sync
    hosts = connections.count_hosts
    servers = ServerFinder(
        settings.join,
        connections.clients,
        view,
        connections.links,
        in_contact=lambda: view.leader_known and not local.lease.failing,
        tls=connections.tls,
        data_dir=context.data_dir,
        clock=context.clock,
        rng=context.rng,
    )
    parts.loop("current server", connections.current.run)
    parts.loop("servers", servers.run)
    parts.loop(
        "problems",
        partial(report_problems, settings.node, context.problems, client, hosts, context.rng),
    )
    parts.problems(partial(servers.problems, settings.node))
    parts.on_reload(("join",), lambda new: servers.use_join(new.join))
    if settings.tls.outgoing and settings.tls.ca_file:
        if settings.data_dir:
            parts.loop("CA", partial(Trust(settings, client, context.problems).run, hosts))
        changed = ChangedTls(
            settings, lambda: () if local.lease.failing else servers.ping_targets, local.now
        )
        parts.loop("changed TLS files", changed.run)
        parts.problems(changed.problems)
    return servers
