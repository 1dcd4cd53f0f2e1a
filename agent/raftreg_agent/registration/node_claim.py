"""Permission to register: the servers belong to this datacenter, and name and id are free.

The registry itself refuses a second agent with the same name (`raftreg.core.catalog.registration`).

Two hosts with one id are copies of each other, data directory included. The registry would take
them for one host that is renamed or moved again and again. So a copy with a name of its own takes a
new id, and one with the same name is refused (`raftreg.core.expiry.clones`).
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Final
from urllib.parse import quote

import structlog

from raftreg.client import records
from raftreg.client.api import RegistryClient
from raftreg.client.failures import transient
from raftreg.client.http import Response
from raftreg.core.changes import fold
from raftreg.core.expiry.clones import Clones
from raftreg.core.expiry.lease import SEARCH_S, restart_lease_s
from raftreg.errors import ConfigurationError, RaftregError
from raftreg.model import SERF_HEALTH, Check, Node, Status
from raftreg.problems import Problem
from raftreg.runtime.clock import Clock

_DEADLINE_S: Final = 5.0
COPY_REMEDY: Final = (
    "give the copy another --node, and an empty data directory; but if the host was set up by "
    "`join`, run `sudo raftreg leave` on the copy, and join it anew"
)

log = structlog.get_logger(__name__)


class ClaimRefused(ConfigurationError):
    """This host can't register with its present settings."""

    code = "not_admitted"


class NodeClaim:
    """Asks the registry if this host may register.

    Args:
        client: Client for the servers.
        clock: Source of time.
        lease_ttl_s: Duration of a lease in seconds.
        replace_id: Gives this host a new id; None if the settings fix it.
        ask_for_clones: Asks the leader whether another address renews this host's lease.

    Attributes:
        granted: Set while this host may register.
        refused: Set once the refusal is known to be permanent.
        refusal: The error that tells why; None before.
        obstacle: Names the live host that has the name or id of this one; "" if there is none.
        copy: Address of a copy of this host that is refused; "" if there is none.
    """

    def __init__(
        self,
        client: RegistryClient,
        clock: Clock,
        lease_ttl_s: float,
        replace_id: Callable[[], Awaitable[None]] | None,
        ask_for_clones: Callable[[], Awaitable[Clones | None]],
    ) -> None:
        self._client = client
        self._clock = clock
        self._replace_id = replace_id
        self._ask_for_clones = ask_for_clones
        # A lease that is not renewed ends within this time, even if the leader changes meanwhile.
        self._patience_s = 1.5 * lease_ttl_s + 1.0
        # Hosts often get new names together with their servers, whose move extends all leases.
        self._id_patience_s = max(self._patience_s, SEARCH_S + 1.0)
        self._taken_since_s: float | None = None
        self._overwritten = ""
        self.granted = asyncio.Event()
        self.refused = asyncio.Event()
        self.refusal: ClaimRefused | None = None
        self.copy = ""
        self.obstacle = ""

    async def ask(self, node: Node) -> bool:
        """Return whether this host may register now, and set `granted` accordingly.

        An earlier installation of this host (whose data directory is lost) may still hold the name.
        Its lease ends without renewals, so a name counts as taken for good only after longer than a
        lease lasts, also that of a planned restart. The same goes for a host with this id and
        another name, which may be this host before it was renamed. If it lives on, this host gets a
        new id.

        Raises:
            RaftregError: No server answered.
        """
        if not self.granted.is_set() and not await self._is_of_datacenter(node):
            return False
        if not await self._is_name_free(node):
            self.granted.clear()
            return False
        clone = await other_with_id(self._client, node)
        if clone is not None:
            self.granted.clear()
            await self._wait_for_id(node, *clone)
            return False
        if self._taken_since_s is not None:
            log.info("node_name_free", node=node.name)
            self._taken_since_s = None
        self.obstacle, self.refusal = "", None
        self.refused.clear()
        self.granted.set()
        return True

    async def renewed(self, node: Node, clones: Clones | None, *, id_taken: bool) -> bool:
        """Act on the response to a renewal; return False if the lease is not that of this host.

        Args:
            node: This host.
            clones: The two addresses that renew the lease; None if there is only one.
            id_taken: Another node has the id, and this agent may not replace that node.
        """
        if id_taken:
            await self._take_new_id(f"another node has the id {node.id}")
            return False
        return self._holds_name(node, clones)

    def problems(self) -> Iterator[Problem]:
        """Yield the problem that there is a copy of this host, if there is one."""
        if self.copy:
            fact = f"{self.copy} is a copy of this host, with its name and id. It is refused."
            yield Problem("host_cloned", fact, f"{COPY_REMEDY.capitalize()}.")

    def _holds_name(self, node: Node, clones: Clones | None) -> bool:
        """Return False, and end the permission, if a copy of this host holds the name."""
        if clones is None or clones.holder == node.address:
            copy = "" if clones is None or not clones.certain else clones.other
            if copy and not self.copy:
                log.warning("host_cloned", node=node.name, copy=copy, remedy=COPY_REMEDY)
            self.copy = copy
            return True
        self.granted.clear()
        self.obstacle = f"{clones.holder} has the name and the id of this host and is alive"
        if clones.certain:
            self._refuse(
                f"this host is a copy of {node.name!r} at {clones.holder}, which is alive: "
                f"{COPY_REMEDY}"
            )
        return False

    async def _is_name_free(self, node: Node) -> bool:
        """Return whether no other live agent has the name of this host.

        Raises:
            RaftregError: No server answered.
        """
        holder = await registered_as(self._client, node.name)
        if holder is None or not holder.id:
            return True
        if holder.id != node.id:
            if lease := await valid_lease(self._client, holder):
                self._wait_for_name(node, holder, lease)
            return lease is None
        if holder.address != node.address:
            if not self._holds_name(node, await self._ask_for_clones()):
                return False
            self._log_overwritten(node, holder)
        return True

    async def _is_of_datacenter(self, node: Node) -> bool:
        """Return False, and refuse for good, if the servers belong to another datacenter.

        If the server does not know the endpoint, return True.

        Raises:
            RaftregError: No server answered.
        """
        try:
            response = await self._client.request(
                "GET", "/v1/catalog/datacenters", deadline_s=_DEADLINE_S
            )
            found: list[str] = response.json(list[str])[:1]  # the others are joined ones
        except RaftregError as error:
            if transient(error):
                raise
            return True
        if not node.datacenter or fold(node.datacenter) in map(fold, found):
            return True
        self._refuse(
            f"this agent is of datacenter {node.datacenter!r}, and its servers are of "
            f"{', '.join(map(repr, found))}: set the same datacenter, or --join other servers"
        )
        return False

    def _wait_for_name(self, node: Node, holder: Node, lease: Check) -> None:
        """Record that another host has the name; refuse for good if it has it for too long."""
        self.obstacle = f"{holder.address} (id {holder.id}) has the name {node.name} and is alive"
        now_s = self._clock.monotonic()
        if self._taken_since_s is None:
            self._taken_since_s = now_s
            log.warning(
                "node_name_in_use",
                node=node.name,
                address=holder.address,
                id=holder.id,
                consequence="this host is not registered until the lease of the other host ends",
            )
        elif now_s - self._taken_since_s > self._patience_s + restart_lease_s(lease):
            self._refuse(
                f"node name {node.name!r} belongs to another agent ({holder.address}, id "
                f"{holder.id}), which is alive: give this one another --node"
            )

    def _log_overwritten(self, node: Node, registered: Node) -> None:
        """Log once if somebody else has written another address for this host since it registered.

        The writer may be a client of the catalog, so this host writes its own address again.
        """
        if self.granted.is_set() and registered.address != self._overwritten:
            self._overwritten = registered.address
            log.warning(
                "node_address_overwritten",
                node=node.name,
                address=registered.address,
                remedy="if that is a host with a copy of this data directory, give it another "
                "--node",
            )

    async def _wait_for_id(self, node: Node, clone: Node, lease: Check) -> None:
        """Record that another host has the id; replace the id if it has it for too long."""
        self.obstacle = f"{clone.name} ({clone.address}) has the id of this host and is alive"
        now_s = self._clock.monotonic()
        if self._taken_since_s is None:
            self._taken_since_s = now_s
        elif now_s - self._taken_since_s > self._id_patience_s + restart_lease_s(lease):
            await self._take_new_id(
                f"{clone.name!r} ({clone.address}) has the same id {node.id} and is alive"
            )

    async def _take_new_id(self, reason: str) -> None:
        """Replace the id; refuse for good if the settings fix it."""
        if self._replace_id is None:
            self.granted.clear()
            self._refuse(f"{reason}: give this host another node_id, or none")
            return
        log.warning(
            "node_id_replaced",
            reason=reason,
            consequence="if this data directory is a copy, services that API clients registered "
            "on the other host are registered here, too",
            remedy="deregister them here, and copy hosts without the data directory",
        )
        self._taken_since_s = None
        await self._replace_id()

    def _refuse(self, reason: str) -> None:
        if not self.refused.is_set():
            log.error("registration_refused", reason=reason)
            self.refusal = ClaimRefused(reason)
            self.refused.set()


async def registered_as(client: RegistryClient, name: str) -> Node | None:
    """Return the host that is registered under a name.

    Returns:
        None if the name is free. None also if the server does not know the endpoint: then it
        refuses a second agent itself.

    Raises:
        RaftregError: No server answered.
    """
    with _only_transient():
        entry = records.node_entry(await _get(client, f"/v1/catalog/node/{quote(name, safe='')}"))
        return None if entry is None else entry.node
    return None


async def other_with_id(client: RegistryClient, node: Node) -> tuple[Node, Check] | None:
    """Return the living host with the id of `node` and another name, and its `serfHealth`.

    Returns:
        None if there is none, or if this agent may not see it. Then the registry refuses this host.

    Raises:
        RaftregError: No server answered.
    """
    with _only_transient():
        for found in records.nodes(await _get(client, "/v1/catalog/nodes", f'ID == "{node.id}"')):
            is_other = found.id == node.id and found.name.lower() != node.name.lower()
            if is_other and (lease := await valid_lease(client, found)):
                return found, lease
    return None


async def valid_lease(client: RegistryClient, node: Node) -> Check | None:
    """Return the `serfHealth` of a host; None unless it passes and the server knows the endpoint.

    Raises:
        RaftregError: No server answered.
    """
    with _only_transient():
        checks = records.checks(await _get(client, f"/v1/health/node/{quote(node.name, safe='')}"))
        for check in checks:
            if check.check_id == SERF_HEALTH and check.status is Status.PASSING:
                return check
    return None


async def _get(client: RegistryClient, path: str, expression: str = "") -> Response:
    params = {"filter": expression} if expression else None
    return await client.request("GET", path, params=params, deadline_s=_DEADLINE_S)


@contextlib.contextmanager
def _only_transient() -> Iterator[None]:
    """Suppress errors that a repetition would not change."""
    try:
        yield
    except RaftregError as error:
        if transient(error):
            raise
