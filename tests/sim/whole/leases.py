"""Guarantee for leases: a holder that was told that it holds a lease holds it for its term.

The term starts when the renewal was sent, and again when a leader is elected. The clocks of servers
run up to 3 % too fast and may end it earlier by that much. `deadlines.py` checks that leases end.
"""

import math

from jepsen_like.client import Response
from raftreg.core.commands import Command, Deregister, SessionCreate, SessionDestroy, SetLiveness
from raftreg.core.expiry.lease import restart_lease_s
from raftreg.core.state import State
from raftreg.model import SERF_HEALTH, Status
from tests.sim.scheduler import Violation
from tests.sim.states import Rare, Reached

#: The least share of a term that is kept.
KEPT_MIN = 0.95
HOST_TERM_S = 3.0
REAP_AFTER_S = 8.0
_RENEW = "/v1/session/renew/"


def expired_by(command: Command) -> str | None:
    """Return the host or session whose lease a command ends; None if it is no expiry."""
    match command:
        case SessionDestroy(id=lease, expired=True) | SetLiveness(node=lease, alive=False):
            return lease
        case _:
            return None


class LeasePromises:
    """Records the promised leases, and checks every expiry.

    Attributes:
        multiplier: Number of TTLs for which a session lasts.
        heard_at: When a leader last got a renewal of each lease, or the lease began.
        ended_at: When each lease expired. A host that returns is removed.
        last_end_at: The same, also for hosts that have returned.
        restarts_until: End of the longer lease of each host that is down for a planned restart.
    """

    def __init__(self, reached: Reached) -> None:
        self._reached = reached
        self.multiplier = 1.0
        self.heard_at: dict[str, float] = {}
        self.ended_at: dict[str, float] = {}
        self.last_end_at: dict[str, float] = {}
        self.restarts_until: dict[str, float] = {}
        self._restart_at: dict[str, float] = {}
        self._expiries: dict[str, int] = {}
        self._until: dict[str, float] = {}
        self._terms_s: dict[str, float] = {}

    def term_s(self, lease: str) -> float:
        """Return how long the lease of a host or session lasts without a renewal."""
        return self._terms_s.get(lease, HOST_TERM_S)

    def renewed(self, lease: str, sent_at: float) -> None:
        """Record a confirmed renewal with the time at which it was sent."""
        until = sent_at + self.term_s(lease) * KEPT_MIN
        self._until[lease] = max(self._until.get(lease, 0.0), until)
        if lease in self._terms_s and self.ended_at.get(lease, math.inf) < until:
            raise Violation(f"the lease of {lease} was renewed after its end")

    def is_renewed(self, lease: str, since: float) -> bool:
        """Return whether a renewal that was sent after a time has been confirmed."""
        return self._until.get(lease, 0.0) > since + self.term_s(lease) * KEPT_MIN

    def answered(self, path: str, _body: bytes, sent_at: float, answer: Response) -> None:
        """Record a response to a client; that to a renewal promises a lease."""
        if answer.status == 200 and path.startswith(_RENEW):
            self.renewed(path.removeprefix(_RENEW), sent_at)

    def revived(self, host: str, sent_at: float) -> None:
        """Check a confirmed renewal that asked to revive its host if necessary."""
        if self.ended_at.get(host, math.inf) < sent_at + HOST_TERM_S * KEPT_MIN:
            raise Violation(f"the lease of {host} was renewed, and the host is dead")

    def proposed(self, command: Command, in_term: int | None, state: State, now: float) -> None:
        """Check a proposal. An expiry is bound to its term, and waits for a planned restart."""
        # Only for agents: the host of a removed server is deregistered at once.
        if in_term and isinstance(command, Deregister) and command.node.startswith("a"):
            if now - self.ended_at.get(command.node, now) < REAP_AFTER_S * KEPT_MIN:
                raise Violation(f"the host {command.node} is deregistered too early")
        elif lease := expired_by(command):
            host = state.sessions[lease].node if lease in state.sessions else lease
            restart_s = restart_lease_s(state.catalog.check(host, SERF_HEALTH))
            if in_term is None:
                raise Violation(f"the lease of {lease} may end in any term")
            if host == lease:
                self._reached(Rare.EXPIRY_PROPOSED, host)
            elif restart_s and 0 < now - self._restart_at.get(host, now) < restart_s * KEPT_MIN:
                raise Violation(f"the lease of {lease} ends in a planned restart of {host}")

    def committed(self, command: Command, led_s: float) -> None:
        """Check a command that a leader has appended some seconds after its election."""
        if (lease := expired_by(command)) and led_s < self.term_s(lease) * KEPT_MIN:
            raise Violation(f"the lease of {lease} ended {led_s:.3f} s after an election")

    def applied(self, command: Command, state: State, now: float) -> None:
        """Check the first application of a command."""
        if lease := expired_by(command):
            self._expired(lease, now)
        elif isinstance(command, SessionCreate):
            lease = command.session.id
            self._terms_s[lease] = command.session.ttl_s * self.multiplier or math.inf
            self.heard_at[lease] = now
            self.renewed(lease, now)
        elif isinstance(command, Deregister) and command.node in self.ended_at:
            self._reached(Rare.HOST_REAPED)
        elif isinstance(command, SetLiveness):
            self.heard_at[command.node] = now
            if restart_lease_s(state.catalog.check(command.node, SERF_HEALTH)):
                self._restart_at[command.node] = now
                self._reached(Rare.PLANNED_RESTART, command.node)
        self._forget_returned(state)

    def _expired(self, lease: str, now: float) -> None:
        self._expiries[lease] = self._expiries[lease] + 1 if lease in self.ended_at else 1
        if self._expiries[lease] > 2:
            raise Violation(f"the lease of {lease} ends again and again")
        self.ended_at[lease] = self.last_end_at[lease] = now
        self._reached(Rare.SESSION_EXPIRED if lease in self._terms_s else Rare.HOST_EXPIRED)
        until = max(self._until.get(lease, 0.0), self.restarts_until.get(lease, 0.0))
        if now < until:
            raise Violation(
                f"the lease of {lease} ended {until - now:.3f} s before its promised time"
            )

    def _forget_returned(self, state: State) -> None:
        """Forget the ends of hosts that are alive again, and of sessions that were restored."""
        for lease in list(self.ended_at):
            check = state.catalog.check(lease, SERF_HEALTH)
            if check is not None and check.status is Status.PASSING:
                self._reached(Rare.HOST_REVIVED)
            elif lease not in state.sessions:
                continue
            del self.ended_at[lease]
