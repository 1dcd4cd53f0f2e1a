"""Delays the expiry of hosts when many are silent at once, since that points at the servers.

A host is silent when half its lease has passed without a renewal. Silence is a *mass silence* from
`MASS_HOSTS` hosts and `MASS_SHARE` of the fleet on. A new leader needs only the number: it does not
know what its predecessor saw.

| situation | a lease ends |
|---|---|
| no mass silence | on time |
| mass silence of up to half the fleet, or a large fleet's server is overloaded | `SHORT_S` late |
| of more than half, or a server is not well, or silent hosts return | `LONG_S` late, and paced |

The long delay also has the time in which a large fleet reconnects, so that a partition of `LONG_S`
costs no host there either.

Each delay outlasts its reason by `AFTER_S`. A server that is not well and hosts that return also
prolong a hold for the last silent hosts, up to `LONG_S` after the mass silence.

The delay counts from the end of each lease, so no sequence of reasons keeps a silent host for
longer than the long delay and the time in which the pace gets through the fleet. See ADR 28.
"""

import math
from typing import Final

import msgspec

#: Above this number of hosts, the agents together can overload the servers.
SMALL_FLEET: Final = 500
MASS_HOSTS: Final = 10
MASS_SHARE: Final = 0.15
SHORT_S: Final = 3.0
LONG_S: Final = 60.0
AFTER_S: Final = 3.0
#: Hosts beyond `SMALL_FLEET` that reconnect in a second; three slow servers manage about 280.
RECONNECTS_PER_S: Final = 200
#: Share of the fleet that may expire in a second after the long delay.
PACE_PER_S: Final = 0.02
#: Hosts return if this share of the silent ones does. A few unsteady hosts are not enough.
RETURNING_SHARE: Final = 0.01


class Census(msgspec.Struct, frozen=True, kw_only=True):
    """The leader's view of the fleet at one moment.

    Attributes:
        hosts: Number of hosts with a lease.
        silent: Number of those that are silent.
        returned: Number of hosts that have renewed a lease after its end, since the last census.
        overload: Names a server that is overloaded, and why; "" if there is none.
        new_leader: The leader was elected a moment ago.
    """

    hosts: int
    silent: int
    returned: int = 0
    overload: str = ""
    new_leader: bool = False

    @property
    def is_mass_silence(self) -> bool:
        """True if so many hosts are silent that a hold begins."""
        is_share = self.new_leader or self.silent >= MASS_SHARE * self.hosts
        return is_share and self.silent >= MASS_HOSTS


class Hold:
    """The delay of expiries during one term of a leader.

    Attributes:
        delay_s: Seconds after its end at which a lease may expire; 0 without a hold.
        reason: Cause of the delay; "" without a hold.
    """

    def __init__(self) -> None:
        self.delay_s = 0.0
        self.reason = ""
        self._observed_s = -math.inf
        #: Last time of a mass silence, and of a reason for the long delay.
        self._mass_s = self._long_s = -math.inf
        #: Largest size of the fleet during this hold.
        self._hosts = 0
        self._returned = 0
        self._allowance = 0.0

    def observe(self, census: Census, now_s: float) -> None:
        """Set the delay. Call it several times in half a lease, and after any pause."""
        if census.is_mass_silence:
            self._mass_s = now_s
        elif not census.silent:
            self._mass_s = self._long_s = -math.inf
        self._returned += census.returned
        if now_s - self._mass_s < LONG_S and (reason := self._long_reason(census)):
            self._long_s, self._returned, self.reason = now_s, 0, reason
        self._hosts = max(self._hosts, census.hosts)
        if now_s - self._long_s < AFTER_S:
            self.delay_s = LONG_S + max(self._hosts - SMALL_FLEET, 0) / RECONNECTS_PER_S
        elif now_s - self._mass_s < AFTER_S:
            self.delay_s, self.reason = SHORT_S, "many hosts are silent"
        elif census.overload and census.hosts > SMALL_FLEET and (census.silent or self.delay_s):
            self.delay_s, self.reason = SHORT_S, census.overload
        else:
            self._end()
            return
        per_s = PACE_PER_S * self._hosts
        # Unused allowance is kept for a second, and parts of a host add up.
        self._allowance = min(self._allowance + per_s * (now_s - self._observed_s), per_s + 1)
        self._observed_s = now_s

    def allowed(self, wanted: int) -> int:
        """Return how many of `wanted` expiries the pace allows now."""
        return min(wanted, int(self._allowance)) if self.delay_s >= LONG_S else wanted

    def spend(self, expired: int) -> None:
        """Count expiries against the pace."""
        self._allowance = max(self._allowance - expired, 0.0)

    def _long_reason(self, census: Census) -> str:
        """Return the present reason for the long delay; "" if there is none."""
        if census.overload:
            return census.overload
        if census.is_mass_silence and 2 * census.silent > census.hosts:
            return "more than half of the hosts are silent"
        if census.new_leader:
            return "the leader is new"
        if self._returned >= RETURNING_SHARE * census.silent:
            return "silent hosts are returning"
        return ""

    def _end(self) -> None:
        self.delay_s, self.reason = 0.0, ""
        self._mass_s = self._long_s = -math.inf
        self._hosts = self._returned = 0
