"""Connects drains to a server."""

from collections.abc import Awaitable, Callable, Sequence

from raftreg.server.cluster.members import Member
from raftreg.server.context import Context
from raftreg.server.drains.guard import not_returned, too_few_instances
from raftreg.server.drains.keeper import DrainKeeper
from raftreg.server.drains.routes import Drains
from raftreg.server.expiry.renewals import RENEW, Batch, RenewalResponse
from raftreg.server.mesh.reach import MeshReach
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule, Section


def setup(
    context: Context,
    parts: Parts,
    servers: Callable[[], Sequence[Member]],
    reach: MeshReach,
    renew: Callable[[Batch], Awaitable[RenewalResponse]],
) -> None:
    """Guard maintenance. The orders travel with the responses to the renewals of leases."""
    keeper = DrainKeeper(context, servers, reach, renew)
    context.leader.handle(RENEW, keeper.renew)
    parts.routes(Drains(context))
    parts.duty("drains", keeper.run)
    parts.problems(
        Rule("minimums", lambda now: too_few_instances(now.state), Section.ROUTES),
        Rule("ended drains", lambda now: not_returned(now.state), Section.HOSTS),
    )
