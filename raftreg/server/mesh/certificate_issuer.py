"""The certificate authority of the mesh: creates, renews and uses the root certificate."""

import asyncio
from collections.abc import Callable
from typing import Final

import structlog

from raftreg.core.history.origin import Actor
from raftreg.core.mesh.connect_ca import Authority, AuthoritySet, PassiveValue, Root
from raftreg.errors import Conflict, NotProposed, RaftregError
from raftreg.raft.api import ReplicaAPI, RequestId
from raftreg.runtime.clock import Clock
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh.certificates import Leaf, is_generated, new_root, sign_leaf
from raftreg.server.mesh.root_expiry import dated
from raftreg.server.writes import Writes

#: A root is replaced when the rest of its lifetime is at most this number of leaf lifetimes, or a
#: third of the whole.
LEAVES_LEFT: Final = 2
_CHANGED: Final = "the active root was changed by another request: check it and try again"

_log = structlog.get_logger(__name__)


class CertificateIssuer:
    """Signs certificates with the replicated root. Any server can do it.

    Args:
        replica: Confirms that the state is up to date.
        machine: Holds the roots.
        writes: Proposes new roots.
        clock: Its wall clock dates certificates.
        new_id: Makes a random UUID.
        datacenter: Datacenter of the services.
        timeout_s: Longest wait for a read index, in seconds.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        machine: RegistryMachine,
        writes: Writes,
        clock: Clock,
        new_id: Callable[[], str],
        *,
        datacenter: str,
        timeout_s: float,
    ) -> None:
        self._replica = replica
        self._machine = machine
        self._writes = writes
        self._clock = clock
        self._new_id = new_id
        self._datacenter = datacenter
        self._timeout_s = timeout_s
        self._creating = asyncio.Lock()
        self._warned_root = ""

    @property
    def state(self) -> Authority:
        """Return the authority as this server knows it."""
        return self._machine.state.connect

    async def ensure(self) -> None:
        """Create the authority if there is none. Replace a root that is not valid yet.

        Raises:
            NoLeader, NotProposed, UnknownOutcome: It can't be created now.
        """
        await self._create()
        if self.state.active is not None and self._begins_later(self.state.active):
            await self._renew_root()

    async def _create(self) -> None:
        if self.state.active is not None:
            return
        async with self._creating:
            await self._replica.read_index(self._timeout_s)
            if self.state.active is not None:
                return
            cluster_id = self.state.cluster_id or self._new_id()
            root = new_root(cluster_id, now_s=self._clock.wall(), ttl_s=self.state.root_ttl_s)
            # If another server was faster, its root is used and this one is dropped.
            command = AuthoritySet(previous="", cluster_id=cluster_id, root=root)
            await self._writes.propose(command, Actor(cause="first use"))
            if self.state.active is None:
                raise NotProposed("there is no certificate authority yet")
            _log.info("authority_founded", trust_domain=self.state.trust_domain)

    async def sign(self, csr_pem: str) -> Leaf:
        """Sign the certificate request of a service. Renews the root first if that is due.

        Raises:
            InvalidRequest: The request is invalid or for another datacenter.
            NoLeader: The active root is not known for certain.
            Rejected: The root has expired.
        """
        await self._create()
        await self._replica.read_index(self._timeout_s)
        await self._renew_root()
        authority = self.state
        root = authority.active
        assert root is not None
        return sign_leaf(
            root,
            csr_pem,
            trust_domain=authority.trust_domain,
            datacenter=self._datacenter,
            now_s=self._clock.wall(),
            ttl_s=authority.leaf_ttl_s,
        )

    def _expires_soon(self, root: Root) -> bool:
        """Report whether a root needs a successor now; see `LEAVES_LEFT`."""
        left_s, life_s = root.not_after - self._clock.wall(), root.not_after - root.not_before
        return left_s <= min(LEAVES_LEFT * self.state.leaf_ttl_s, life_s / 3)

    def _begins_later(self, root: Root) -> bool:
        """Report whether a root is not valid yet: the clock of its maker was ahead."""
        return root.not_before > self._clock.wall()

    def _is_due(self, root: Root) -> bool:
        return self._expires_soon(root) or self._begins_later(root)

    async def _renew_root(self) -> None:
        """Replace a root that expires soon, or is not valid yet.

        An imported root stays: replacing it is up to the operator, who is warned of its end.
        """
        due = self.state.active
        if due is None or not self._is_due(due):
            return
        if not is_generated(due, self.state.cluster_id):
            self._warn_of_expiry(due)
            return

        def next_root(active: Root) -> Root | None:
            if not self._is_due(active):
                return None
            now_s = self._clock.wall()
            return new_root(
                self.state.cluster_id,
                now_s=now_s,
                # If it is this clock that is wrong, the other servers must not find the root due.
                ttl_s=max(self.state.root_ttl_s, active.not_after - now_s),
                bits=active.key_bits,
                previous=active,
            )

        async with self._creating:  # one renewal for many requests
            if self.state.active is not due:
                return
            try:
                await self.change(next_root, Actor(cause="renewal"), leaf_ttl_s=0.0, root_ttl_s=0.0)
            except RaftregError as error:  # the old root still works; retried later
                _log.warning("root_not_renewed", reason=error.message)

    def _warn_of_expiry(self, root: Root) -> None:
        """Log the end of an imported root, once per root."""
        if self._warned_root != root.id and self._expires_soon(root):
            self._warned_root = root.id
            _log.warning(
                "root_ends",
                root=root.id,
                left_s=round(root.not_after - self._clock.wall()),
                remedy="run `raftreg mesh rotate-root`, or import another root",
            )

    async def change(
        self,
        choose_root: Callable[[Root], Root | None],
        actor: Actor,
        *,
        leaf_ttl_s: float,
        root_ttl_s: float,
        passive: dict[str, PassiveValue] | None = None,
        request_id: RequestId | None = None,
    ) -> None:
        """Change the settings, and the active root if there is a new one.

        Args:
            choose_root: Gets the active root and returns the next one; None keeps the active one.
            actor: The caller, for the history.
            leaf_ttl_s: Lifetime of leaf certificates in seconds; 0 keeps the present one.
            root_ttl_s: Lifetime of root certificates in seconds; 0 keeps the present one.
            passive: Settings that are stored without effect; None keeps the present ones.
            request_id: Keeps a repeated request from replacing the root again.

        Raises:
            Conflict: The active root was changed at the same time.
        """
        await self._create()
        await self._replica.read_index(self._timeout_s)
        active = self.state.active
        assert active is not None
        next_root = choose_root(active)
        command = AuthoritySet(
            previous=active.id,
            root=next_root,
            leaf_ttl_s=leaf_ttl_s,
            root_ttl_s=root_ttl_s,
            passive=passive,
        )
        outcome = await self._writes.propose(
            dated(command, self._machine.state, self._clock.wall()), actor, request_id
        )
        if outcome.result is not True:
            raise Conflict(_CHANGED)
        if next_root and any(root.id == next_root.id for root in self.state.roots):
            _log.info("root_rotated", root=next_root.id, previous=active.id)

    async def change_domain(self, actor: Actor, request_id: RequestId | None) -> None:
        """Make a new trust domain with a new root. No former certificate stays valid.

        Raises:
            Conflict: The root was changed at the same time.
        """
        await self._create()
        await self._replica.read_index(self._timeout_s)
        active, cluster_id = self.state.roots[0], self._new_id()
        root = new_root(
            cluster_id, now_s=self._clock.wall(), ttl_s=self.state.root_ttl_s, bits=active.key_bits
        )
        command = AuthoritySet(
            previous=active.id, cluster_id=cluster_id, root=root, new_domain=True
        )
        if (await self._writes.propose(command, actor, request_id)).result is not True:
            raise Conflict(_CHANGED)
        _log.info("trust_domain_changed", trust_domain=self.state.trust_domain)
