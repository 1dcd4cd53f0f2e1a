"""Connects the list of problems to a server."""

from raftreg.server.context import Context
from raftreg.server.history.recorder import Recorder
from raftreg.server.parts import Parts
from raftreg.server.problems.evidence import Evidence
from raftreg.server.problems.keeper import ProblemKeeper
from raftreg.server.problems.routes import ProblemRoutes


def setup(context: Context, parts: Parts, history: Recorder) -> ProblemKeeper:
    """Run the rules of all subjects, and serve their results with the reports of hosts."""
    evidence = Evidence(context, history)
    keeper = ProblemKeeper(context, context.own_problems, parts.all_rules, evidence)
    parts.routes(ProblemRoutes(context, keeper))
    parts.loop("problems", keeper.run)
    parts.loop("changes before problems", evidence.run)
    parts.metrics(keeper)
    return keeper
