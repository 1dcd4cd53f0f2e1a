"""Connects canary rollouts to a server."""

from raftreg.server.context import Context
from raftreg.server.mesh.call_records import CallRecords
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule, Section
from raftreg.server.rollout.leader import RolloutLeader
from raftreg.server.rollout.orphans import OrphanedRollouts
from raftreg.server.rollout.routes import Rollouts


def setup(context: Context, parts: Parts, records: CallRecords) -> RolloutLeader:
    """Serve and judge rollouts. Deletions have a task of their own, so they delay no verdict."""
    replica, machine, clock = context.replica, context.machine, context.clock
    leader = RolloutLeader(replica, context.leadership, machine, records, clock)
    parts.routes(Rollouts(context, records))
    parts.duty("rollouts", leader.run)
    parts.duty("orphaned rollouts", OrphanedRollouts(replica, machine, clock).run)
    parts.problems(Rule("rollouts", lambda _: leader.problems(), Section.CALLS))
    return leader
