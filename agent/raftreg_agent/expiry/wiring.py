"""Sets up the lease of this host."""

from raftreg_agent.chaos import HostChaos
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.expiry.lease import LeaseKeeper
from raftreg_agent.parts import Context, Parts
from raftreg_agent.registration.host import Host


def setup(
    context: Context, parts: Parts, uplink: Uplink, host: Host, chaos: HostChaos
) -> LeaseKeeper:
    """Claim the name of this host, and renew its lease."""
    settings = context.settings
    lease = LeaseKeeper(
        uplink.lease_client or uplink.client,
        host.ledger,
        host.state,
        host.registrar,
        context.clock,
        context.rng,
        renew_s=settings.renew_s,
        ttl_s=settings.lease_ttl_s,
        replace_id=None if settings.node_id else host.replace_id,
        chaos=chaos,
        is_in_large_fleet=uplink.is_in_large_fleet,
    )
    parts.loop("lease", lease.run)
    parts.problems(lease.claim.problems)
    return lease
