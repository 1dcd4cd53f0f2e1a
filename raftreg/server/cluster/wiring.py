"""Connects the group of servers to a server."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from raftreg.core.commands import ConfigSet
from raftreg.core.identity import identity_entry, identity_of
from raftreg.http.readiness import Readiness
from raftreg.raft.api import ReplicaAPI
from raftreg.raft.metrics import Distribution
from raftreg.server.catalog.away import with_reboots
from raftreg.server.cluster.autopilot import Autopilot, leaders_members
from raftreg.server.cluster.disks import Disks
from raftreg.server.cluster.keyring import Keyring
from raftreg.server.cluster.members import Member
from raftreg.server.cluster.metrics import RaftCollector, counters_of
from raftreg.server.cluster.problems import server_problems, without_a_spare
from raftreg.server.cluster.removed_servers import forget_removed_servers
from raftreg.server.cluster.status import Operator, why_not_ready
from raftreg.server.context import Context
from raftreg.server.expiry.leases import Leases
from raftreg.server.history.recorder import Recorder
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule, Section
from raftreg.server.snapshots.backups import Backups
from raftreg.tls.reloading import CertificateCollector


class Cluster(NamedTuple):
    """The servers, as this one knows them.

    Attributes:
        members: Returns the members with their health, on the leader.
    """

    disks: Disks
    readiness: Readiness
    members: Callable[[], Sequence[Member]]


def setup(
    context: Context, parts: Parts, leases: Leases, backups: Backups, recorder: Recorder
) -> Cluster:
    """Give the cluster its id, watch its servers, and let operators manage them."""
    settings, replica = context.settings, context.replica
    disks = Disks(
        replica,
        context.leader,
        context.clock,
        settings.data_dir,
        partial(_log_syncs, replica),
        context.quota,
        backups.report,
        recorder.coverage,
    )
    readiness = Readiness(lambda: why_not_ready(replica.status()))

    def members() -> Sequence[Member]:
        return leaders_members(replica.status(), disks, leases.silence.present())

    parts.routes(Operator(context), readiness, Autopilot(context, disks), Keyring(context))
    parts.loop("disks", disks.run)
    context.upkeep.add("cluster id", partial(_write_identity, context))
    parts.duty("removed servers", partial(forget_removed_servers, context))
    parts.problems(
        Rule(
            "servers",
            lambda now: with_reboots(now.state, server_problems(members(), settings.node)),
            Section.SERVERS,
        ),
        Rule("the number of servers", lambda _: without_a_spare(members()), Section.SERVERS),
    )
    parts.metrics(RaftCollector(replica, context.machine), CertificateCollector(settings))
    return Cluster(disks, readiness, members)


async def _write_identity(context: Context, term: int) -> None:
    """Write the id of a new cluster, or of one whose restored snapshot had none."""
    if not identity_of(context.machine.state):
        entry = identity_entry(context.new_id())
        await context.upkeep.propose(ConfigSet(entry=entry, cas=0), term)


def _log_syncs(replica: ReplicaAPI) -> Distribution | None:
    counters = counters_of(replica)
    return None if counters is None else counters.fsync_s
