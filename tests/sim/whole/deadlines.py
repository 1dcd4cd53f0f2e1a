"""Leases and TTLs end at most 2 s late, and the leases of working hosts never."""

from collections.abc import Iterator

from raftreg.core.expiry.lease import restart_lease_s
from raftreg.core.state import State
from raftreg.model import SERF_HEALTH, Status
from tests.sim.scheduler import Violation
from tests.sim.whole.leases import REAP_AFTER_S
from tests.sim.whole.scene import Scene

LATE_S_MAX = 2.0


class Deadlines:
    """Compares the leader's state with the times at which things must have ended.

    Attributes:
        hold_s: Time by which a mass silence may delay the expiry of hosts.
    """

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._leases = scene.world.witness.leases
        self.hold_s = 0.0

    def check(self) -> None:
        """Check all deadlines now."""
        scene, leader = self._scene, self._scene.world.leader()
        for host in scene.working():
            if self._leases.last_end_at.get(host.name, 0.0) > scene.judged_since:
                raise Violation(f"the working host {host.name} was declared dead")
        if leader is None:
            return
        for what, due_at in self._ends(leader.registry.state):
            if scene.now > due_at + LATE_S_MAX + scene.slack_s:
                raise Violation(f"{what} has not ended {scene.now - due_at:.1f} s after its time")

    def _ends(self, state: State) -> Iterator[tuple[str, float]]:
        """Yield everything that must end, with its time. An election starts all terms again."""
        leases, witness, since = self._leases, self._scene.world.witness, self._scene.steady_since

        def end_of(lease: str, node: str) -> float:
            term_s = leases.term_s(lease) + restart_lease_s(state.catalog.check(node, SERF_HEALTH))
            return max(leases.heard_at.get(lease, 0.0), since) + term_s

        for session in state.sessions.values():
            yield f"the session {session.id}", end_of(session.id, session.node)
        for name in state.catalog.nodes:
            check = state.catalog.check(name, SERF_HEALTH)
            if check is not None and check.status is Status.PASSING:
                yield f"the lease of {name}", end_of(name, name) + self.hold_s
            elif check is not None:
                dead_at = max(leases.ended_at.get(name, 0.0), since)
                yield f"the dead host {name}", dead_at + REAP_AFTER_S + self.hold_s
        for key, row in state.kv.rows.items():
            if row.ttl_ms:
                ends_at = witness.rules.keys_end_at.get(key, float("inf"))
                yield f"the key {key}", max(ends_at, since + row.ttl_ms / 1000)
