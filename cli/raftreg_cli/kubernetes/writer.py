"""The right to write for a cluster: the ownership of its node, and the lock among replicas."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from msgspec.structs import replace

from raftreg.client.api import RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.client.lock import Lock, LockOptions
from raftreg.errors import (
    Conflict,
    InvalidRequest,
    LockLost,
    RaftregError,
    Rejected,
    StoreFull,
    TooLarge,
)
from raftreg.model import CLUSTER_META
from raftreg_cli.kubernetes.names import LOCKS

#: Nodes need an address. Each instance has its own, so this invalid name (RFC 2606) is not called.
_ADDRESS: Final = "kubernetes.invalid"
_SESSION_TTL_S: Final = 10.0


class NameTaken(Conflict):
    """The registrar's node belongs to another cluster, or to a host."""


class Writer:
    """A replica's access to the registry.

    Args:
        client: Client of the registry.
        node: The registrar's node.
    """

    def __init__(self, client: RegistryClient, node: str) -> None:
        self.client = client
        self.node = node
        self._cluster_id = ""
        self._lock: Lock | None = None

    @asynccontextmanager
    async def holding(self, cluster_id: str, replica: str) -> AsyncIterator[None]:
        """Wait for the lock, and hold it while the block runs.

        Raises:
            NameTaken: See `claim_node`.
            LockLost: The lock was lost; the block is cancelled.
        """
        self._cluster_id = cluster_id
        await self.claim_node()
        if self._lock is not None and self._lock.session:  # an outage may have left it behind
            await self.client.session.destroy(self._lock.session)
        # On the own node and without checks, the session outlives any server. `run` fences
        # writes, so a lock delay would only cost time.
        options = LockOptions(
            value=replica.encode(), ttl_s=_SESSION_TTL_S, node=self.node, checks=()
        )
        self._lock = Lock(self.client, LOCKS + self.node, options)
        self._lock.timing = replace(self._lock.timing, lock_delay_s=0)
        async with self._lock:
            yield

    async def claim_node(self) -> None:
        """Create the node if it is missing. Raises `NameTaken` if it has another owner."""
        row = {"Node": self.node, "Address": _ADDRESS, "Meta": {CLUSTER_META: self._cluster_id}}
        get, create = ([{"Node": {"Verb": verb, "Node": row}}] for verb in ("get", "cas"))
        outcome = await self.client.txn.run(get)
        if not outcome.results:
            outcome = await self.client.txn.run(create)
        if outcome.errors:
            raise RaftregError(outcome.errors[0][1])
        owner = (outcome.results[0]["Node"]["Meta"] or {}).get(CLUSTER_META)
        if owner is None:
            raise NameTaken(f"a host has the name {self.node}: choose another --cluster")
        if owner != self._cluster_id:
            raise NameTaken(
                f"{self.node} belongs to another Kubernetes cluster: choose another --cluster, or "
                f"run `raftreg forget {self.node}` if that cluster is gone"
            )

    async def run(
        self, operations: Sequence[dict[str, Any]] = ()
    ) -> Sequence[tuple[int | None, str]]:
        """Run a transaction that takes effect only while this replica holds the lock.

        Without operations it only checks the lock.

        Returns:
            Number and error of each refused operation. The number is None if the registry refuses
            the request as a whole, for its size or its content.

        Raises:
            LockLost: This replica does not hold the lock.
        """
        assert self._lock is not None
        fence = kv_op("check-session", self._lock.key, session=self._lock.session)
        try:
            errors = dict((await self.client.txn.run([*operations, fence])).errors)
        except StoreFull:  # its text has changing sizes, so it would be logged again and again
            return [(None, "the store is full: see `raftreg status`")]
        except (InvalidRequest, Rejected, TooLarge) as error:
            if not operations:
                raise
            return [(None, error.message)]
        if len(operations) in errors:
            raise LockLost(errors[len(operations)])
        return sorted(errors.items())
