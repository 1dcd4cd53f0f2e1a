"""Connects chaos experiments to a server."""

from typing import NamedTuple

from raftreg.server.chaos.dates import DateKeeper
from raftreg.server.chaos.findings import Findings
from raftreg.server.chaos.leader import ChaosLeader
from raftreg.server.chaos.problems import injected_faults
from raftreg.server.chaos.routes import ChaosExperiments
from raftreg.server.context import Context
from raftreg.server.expiry.leases import Leases
from raftreg.server.mesh.call_records import CallRecords
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule, Section


class Chaos(NamedTuple):
    """The experiments, and the dates by which their findings age."""

    leader: ChaosLeader
    dates: DateKeeper


def setup(context: Context, parts: Parts, leases: Leases, records: CallRecords) -> Chaos:
    """Run experiments. Their orders travel with the responses to the renewals of leases."""
    replica, machine, clock = context.replica, context.machine, context.clock
    leader = ChaosLeader(
        replica, context.leadership, context.leader, machine, leases, records, clock, context.rng
    )
    dates = DateKeeper(replica, machine, clock)
    parts.routes(Findings(context), ChaosExperiments(context))
    parts.duty("chaos experiments", leader.run)
    parts.duty("dates", dates.run)
    parts.problems(Rule("injected faults", injected_faults, Section.CALLS))
    return Chaos(leader, dates)
