"""Connects leases and TTLs to a server."""

import asyncio
from functools import partial
from typing import NamedTuple

from raftreg.server.context import Context
from raftreg.server.expiry.early_renewals import EXTEND, extend_permitted
from raftreg.server.expiry.external_ttl import ExternalTtls
from raftreg.server.expiry.keys import KeyExpiry
from raftreg.server.expiry.leases import Leases
from raftreg.server.expiry.metrics import ExpiryCollector
from raftreg.server.expiry.renewals import RenewalQueue
from raftreg.server.expiry.routes import Renewals
from raftreg.server.expiry.silence import SILENCE
from raftreg.server.expiry.time_records import record_time
from raftreg.server.parts import Parts


class Expiry(NamedTuple):
    """The three kinds of things that the leader lets expire."""

    leases: Leases
    keys: KeyExpiry
    external_ttls: ExternalTtls


def setup(context: Context, parts: Parts) -> Expiry:
    """Take renewals, and end what was not renewed. `drains.setup` adds the handler of `RENEW`."""
    settings, replica, leadership = context.settings, context.replica, context.leadership
    leader, machine, clock = context.leader, context.machine, context.clock
    leases = Leases(
        replica,
        leadership,
        machine,
        clock,
        address=settings.address,
        node_ttl_s=settings.lease_ttl_s,
        reap_after_s=settings.reap_after_s,
        session_ttl_multiplier=settings.session_ttl_multiplier,
        overload=context.overload,
    )
    keys = KeyExpiry(replica, leadership, machine, clock)
    external_ttls = ExternalTtls(
        replica,
        leadership,
        leader,
        machine,
        clock,
        enabled=settings.external_checks.enabled,
        delay_s=leases.delay_s,
    )
    leader.handle(SILENCE, leases.silence.report)
    leader.handle(EXTEND, partial(extend_permitted, context.authorizer, leases.extend))
    parts.routes(Renewals(context))
    parts.loop("renewals", partial(_send_renewals, context.renewals), essential=True)
    parts.duty("leases", leases.run, essential=True)
    parts.duty("key expiry", keys.run, essential=True)
    parts.duty("external TTLs", external_ttls.run, essential=True)
    parts.duty("cluster time", partial(record_time, replica, machine))
    parts.metrics(ExpiryCollector(leases, keys))
    return Expiry(leases, keys, external_ttls)


async def _send_renewals(renewals: RenewalQueue) -> None:
    async with asyncio.TaskGroup() as tasks:
        await renewals.run(tasks)
