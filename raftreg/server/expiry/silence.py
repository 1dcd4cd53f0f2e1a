"""Watches the fleet for mass silence on the leader, and reports the hold (`core.expiry.hold`)."""

import math
from typing import Final

import msgspec
import structlog

from raftreg.core.expiry.hold import Census, Hold
from raftreg.core.expiry.lease import LeaseTable
from raftreg.http.overload.signs import SIGN_S, OverloadSigns
from raftreg.runtime.clock import Clock
from raftreg.server.cluster.leader_channel import LeaderRequest

#: A census reads all leases, so it is not taken more often.
CENSUS_EVERY_S: Final = 0.25
#: A server is reported as overloaded after this time. A single stall is nothing to act on.
OVERLOAD_REPORTED_S: Final = 10.0

_log = structlog.get_logger(__name__)


class HoldReport(msgspec.Struct, frozen=True, kw_only=True):
    """A hold in progress.

    Attributes:
        reason: Its present cause.
        hosts, silent: Number of hosts with a lease, and of the silent ones among them.
        left_s: Seconds until the next silent host expires, if nothing changes.
    """

    reason: str
    hosts: int
    silent: int
    left_s: float


class SilenceReport(msgspec.Struct, frozen=True):
    """What the leader knows of silent hosts and overloaded servers.

    Attributes:
        hold: None if leases end on time, or no host is silent.
        overloaded: The last sign of each server with lasting overload, by name of the server.
    """

    hold: HoldReport | None = None
    overloaded: dict[str, str] = {}


SILENCE: Final = LeaderRequest(b"silence\n", type(None), SilenceReport)


class _Overload(msgspec.Struct, frozen=True):
    """A server's last sign of overload, with the times of the first and the last one."""

    reason: str
    since_s: float
    heard_s: float


class SilenceWatch:
    """Takes the census of the fleet, and logs the start and end of a hold.

    Args:
        leases: Leases of the hosts; empty unless this server leads.
        overload: Signs of this server.
        clock: Source of time.

    Attributes:
        hold: The delay of expiries.
        census: The last census.
        holds_total: Number of holds that began at this server.
    """

    def __init__(self, leases: LeaseTable, overload: OverloadSigns, clock: Clock) -> None:
        self._leases = leases
        self._overload = overload
        self._clock = clock
        self.hold = Hold()
        self.census = Census(hosts=0, silent=0)
        self.holds_total = 0
        self._servers: dict[str, _Overload] = {}
        self._elected_s = self._census_s = self._began_s = -math.inf
        self._late_renewals = 0
        #: The largest number of silent hosts during this hold, and the reason of the hold then.
        self._peak = (0, "")

    def restart(self) -> None:
        """Forget the hold, since this server's leadership begins or ends."""
        if self.hold.delay_s:
            self._log_end()
        self.hold, self.census = Hold(), Census(hosts=0, silent=0)
        self._elected_s = self._clock.monotonic()

    def hear(self, server: str, reason: str) -> None:
        """Record the sign of overload in a batch of a server; "": it has none."""
        if reason:
            now_s, known = self._clock.monotonic(), self._overloaded().get(server)
            self._servers[server] = _Overload(reason, known.since_s if known else now_s, now_s)
        else:
            self._servers.pop(server, None)

    def look(self) -> None:
        """Take a census and update the hold, unless the last one is recent."""
        now_s, leases = self._clock.monotonic(), self._leases
        if now_s - self._census_s < CENSUS_EVERY_S:
            return
        self.census = census = Census(
            hosts=len(leases),
            silent=leases.silent(now_s),
            returned=leases.late_renewals - self._late_renewals,
            overload=self._overload_text(),
            new_leader=now_s - self._elected_s < SIGN_S,
        )
        self._census_s, self._late_renewals = now_s, leases.late_renewals
        was_held = bool(self.hold.delay_s)
        self.hold.observe(census, now_s)
        if self.hold.delay_s and not was_held:
            self.holds_total += 1
            self._began_s, self._peak = now_s, (0, "")
            _log.warning(
                "expiries_held", reason=self.hold.reason, silent=census.silent, hosts=census.hosts
            )
        elif was_held and not self.hold.delay_s:
            self._log_end()
        if census.silent >= self._peak[0]:
            self._peak = (census.silent, self.hold.reason)

    async def report(self, _request: None = None) -> SilenceReport:
        """Answer a request of the kind `SILENCE`."""
        return self.present()

    def present(self) -> SilenceReport:
        """Return the hold and the overloaded servers, as the leader knows them."""
        now_s, hold = self._clock.monotonic(), None
        if self.hold.delay_s and self.census.silent:
            hold = HoldReport(
                reason=self.hold.reason,
                hosts=self.census.hosts,
                silent=self.census.silent,
                left_s=max(self._leases.first_end() + self.hold.delay_s - now_s, 0.0),
            )
        overloaded = {
            server: known.reason
            for server, known in self._overloaded().items()
            if known.heard_s - known.since_s >= OVERLOAD_REPORTED_S
        }
        return SilenceReport(hold, overloaded)

    def _overloaded(self) -> dict[str, _Overload]:
        """Return the servers whose last sign still counts, and forget the others."""
        since_s = self._clock.monotonic() - SIGN_S
        self._servers = {name: it for name, it in self._servers.items() if it.heard_s > since_s}
        return self._servers

    def _overload_text(self) -> str:
        """Name an overloaded server and its sign; "" if all are well."""
        if reason := self._overload.reason:
            return f"the leader is overloaded: {reason}"
        servers = self._overloaded().items()
        return next((f"server {name} is overloaded: {it.reason}" for name, it in servers), "")

    def _log_end(self) -> None:
        silent_max, reason = self._peak
        _log.info(
            "expiries_resumed",
            reason=reason,
            held_s=round(self._clock.monotonic() - self._began_s, 1),
            silent=self.census.silent,
            silent_max=silent_max,
            hosts=self.census.hosts,
        )
