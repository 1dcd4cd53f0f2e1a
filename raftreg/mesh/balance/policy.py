"""Load balancing policies: the union of their settings, and the balancer of each."""

from typing import assert_never

import msgspec

from raftreg.core.config.entries.mesh_settings import PeakEwmaSettings, SlowStart
from raftreg.mesh.balance.base import Balancer
from raftreg.mesh.balance.hashing import HashBalancer, HashPolicy
from raftreg.mesh.balance.least_request import LeastRequest, LeastRequestSettings
from raftreg.mesh.balance.maglev import Maglev, MaglevSettings
from raftreg.mesh.balance.peak_ewma import PeakEwma
from raftreg.mesh.balance.ring_hash import Ring, RingHashSettings
from raftreg.mesh.balance.round_robin import RoundRobin
from raftreg.mesh.balance.weighted_random import RandomChoice
from raftreg.mesh.types import Randomness


class RoundRobinSettings(msgspec.Struct, frozen=True, kw_only=True, tag="round-robin"):
    """The policy `round_robin`, which has no settings."""


class RandomChoiceSettings(msgspec.Struct, frozen=True, kw_only=True, tag="random"):
    """The policy `random`, which has no settings."""


Policy = (
    RoundRobinSettings
    | RandomChoiceSettings
    | LeastRequestSettings
    | PeakEwmaSettings
    | RingHashSettings
    | MaglevSettings
)


def make_balancer(
    policy: Policy, rng: Randomness, *, slow_start: SlowStart | None = None
) -> Balancer:
    """Create the balancer of a policy.

    Args:
        policy: Settings of the policy.
        rng: Source of random numbers.
        slow_start: Increase of the weight of a new instance; None: full weight at once. Hash
            policies ignore it, since changing weights would move calls to other instances.
    """
    match policy:
        case RoundRobinSettings():
            return RoundRobin(slow_start, rng)
        case RandomChoiceSettings():
            return RandomChoice(slow_start, rng)
        case LeastRequestSettings():
            return LeastRequest(policy, slow_start, rng)
        case PeakEwmaSettings():
            return PeakEwma(policy, slow_start, rng)
        case RingHashSettings():
            return HashBalancer(
                lambda: Ring(policy.size_min, policy.size_max), policy.policies, rng
            )
        case MaglevSettings():
            return HashBalancer(lambda: Maglev(policy.slots), policy.policies, rng)
    assert_never(policy)


def hash_policies(policy: Policy) -> tuple[HashPolicy, ...]:
    """Return the parts of a call that a policy hashes; empty if it does not hash."""
    if isinstance(policy, RingHashSettings | MaglevSettings):
        return policy.policies
    return ()
