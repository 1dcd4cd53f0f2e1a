"""The host's lease, renewed at any server every `renew_s` seconds.

Each renewal carries a digest of the registrations. At the start, and when the registry holds
something else, `claim` decides if this host may register. Without its permission nothing is
registered, and no lease begins.

After a restart the first request is a renewal (`LeaseKeeper.resume`). The digest covers name, id,
address and datacenter. So if the registry confirms it, this host needs no claim and no sync.
Before a planned restart the last request is a renewal for a longer time (`LeaseKeeper.extend`).
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import Final, Literal

import msgspec
import structlog

from raftreg.client import REQUEST_ID_HEADER
from raftreg.client.api import RegistryClient
from raftreg.client.failures import transient
from raftreg.client.retry import Backoff
from raftreg.core.drains import DrainOrders
from raftreg.core.expiry.clones import Clones
from raftreg.core.expiry.lease import RESTART_DIGEST
from raftreg.errors import BadAnswer, RaftregError
from raftreg.mesh.chaos.orders import RENEW_S_MAX
from raftreg.runtime.clock import Clock, new_id
from raftreg_agent.chaos import HostChaos
from raftreg_agent.expiry.outage import Outage
from raftreg_agent.registration.ledger import HostRegistrations, SyncLedger
from raftreg_agent.registration.node_claim import NodeClaim
from raftreg_agent.registration.registrar import Registrar

RENEW_PATH = "/v1/internal/renew"
#: Time after which a renewal is also sent to the next server, as a share of the lease. Two of five
#: servers may be silent, and the third must get the renewal before the lease ends.
ATTEMPT_SHARE: Final = 0.25
#: Attempts for which a renewal waits after a failure. Each one extends the lease when it arrives,
#: so the lease also holds if the responses take longer than its term.
HEDGES: Final = 8
#: A renewal may take effect twice. Without an id all renewals are equal, and cheaper for servers.
_NO_REQUEST_ID: Final = {REQUEST_ID_HEADER: ""}
#: Shortest pause between two renewals, as a share of `renew_s`.
_PAUSE_SHARE_MIN: Final = 0.05
#: Pauses after failures in a large fleet, as multiples of `renew_s`.
_BACKOFF: Final = Backoff(first_s=4.0, max_s=8.0)
#: Longest time by which the extension of the lease delays a restart.
EXTEND_DEADLINE_S: Final = 5.0

log = structlog.get_logger(__name__)


class _Answer(msgspec.Struct, frozen=True):
    """Response to a renewal; see `raftreg.server.expiry.routes`."""

    nodes: dict[str, Literal["ok", "sync", "unknown"]] = {}
    orders: object = None
    drains: DrainOrders | None = None
    clones: Clones | None = msgspec.field(default=None, name="twins")
    id_taken: bool = False


class RenewalPace:
    """Decides the pauses between renewals. Pure.

    A start or an outage brings agents into phase. So the pause after the next timely renewal is
    shortened at random.

    In a large fleet, the pauses grow from the second failure in a row, when the lease has ended or
    is held anyway. A failed renewal costs a server more than a timely one, so the retries alone
    would keep it overloaded. A slow renewal that succeeds keeps the usual pace, and so the lease.

    Args:
        renew_s: Seconds from the start of a renewal to the start of the next one.
        attempt_s: Usual time limit for one server.
        rng: Source of jitter.

    Attributes:
        is_slow: A renewal has failed, and none has taken less than `attempt_s` since.
    """

    def __init__(self, renew_s: float, attempt_s: float, rng: Random) -> None:
        self.is_slow = False
        self._renew_s = renew_s
        self._attempt_s = attempt_s
        self._rng = rng
        self._in_phase = True
        self._failures = 0

    def pause_s(self, spent_s: float, *, failed: bool, is_in_large_fleet: bool = False) -> float:
        """Return the seconds to wait after a renewal that took `spent_s`."""
        self.is_slow = failed or (self.is_slow and spent_s >= self._attempt_s)
        self._failures = self._failures + 1 if failed else 0
        pause_s = self._renew_s - spent_s
        if is_in_large_fleet and self._failures > 1:
            pause_s = self._renew_s * _BACKOFF.delay_s(self._failures - 2, self._rng)
        if failed or pause_s <= 0:
            self._in_phase = True
        elif self._in_phase:
            self._in_phase, pause_s = False, pause_s * self._rng.random()
        return max(pause_s, _PAUSE_SHARE_MIN * self._renew_s)


class LeaseKeeper:
    """Renews the lease of this host.

    Args:
        client: Client for the servers. Its limit for one attempt should be `ATTEMPT_SHARE` of
            `ttl_s`, with `HEDGES`.
        ledger: Computes the digest.
        host: Returns the node's name and id.
        registrar: Sends a full sync if the registry's digest differs.
        clock: Source of time.
        rng: Source of jitter.
        renew_s: Seconds between renewals.
        ttl_s: Duration of the lease in seconds.
        replace_id: Gives this host a new id; see `NodeClaim`.
        chaos: Gets the orders that come with responses; None: they are ignored.
        is_in_large_fleet: Returns whether the agents together can overload the servers.

    Attributes:
        claim: Decides if this host may register.
        renewed_at_s: Monotonic time of the last renewal; None before the first.
        on_drains: Gets the orders of drains, and the time at which their renewal was sent.
        connections: Counts for drains, which the next renewal takes along.
        is_due: Set it for a renewal without the usual pause.
    """

    def __init__(  # noqa: PLR0913 - the parts of an agent
        self,
        client: RegistryClient,
        ledger: SyncLedger,
        host: HostRegistrations,
        registrar: Registrar,
        clock: Clock,
        rng: Random,
        *,
        renew_s: float,
        ttl_s: float,
        replace_id: Callable[[], Awaitable[None]] | None,
        chaos: HostChaos | None = None,
        is_in_large_fleet: Callable[[], bool] = lambda: False,
    ) -> None:
        self._client = client
        self._ledger = ledger
        self._host = host
        self._registrar = registrar
        self._clock = clock
        self._pace = RenewalPace(renew_s, ATTEMPT_SHARE * ttl_s, rng)
        self._resumes = False
        self._sending = asyncio.Lock()
        self._process = new_id()[:8]
        self._renew_s = renew_s
        self._ttl_s = ttl_s
        self._chaos = chaos
        self._is_in_large_fleet = is_in_large_fleet
        self.renewed_at_s: float | None = None
        self.on_drains: Callable[[DrainOrders, float], None] = lambda _orders, _asked_s: None
        self.is_due = asyncio.Event()
        self.connections: dict[str, int] | None = None
        self._due_revision = 0  # of the ledger, when the lease was last seen to have ended
        self.renewals_total = 0
        self.failures_total = 0
        self.claim = NodeClaim(client, clock, ttl_s, replace_id, self._ask_for_clones)
        registrar.may_send = self.claim.granted
        self.outage = Outage(
            log,
            clock,
            broken="lease_not_renewed",
            mended="lease_renewed_again",
            consequence=f"after {ttl_s:g} s the host and its services count as critical; DNS "
            "answers from this agent's copy of the catalog, if it has one",
        )

    @property
    def failing(self) -> bool:
        """True if the last renewal failed."""
        return self.outage.lasts

    @property
    def held(self) -> bool:
        """True if the lease of the last renewal has not ended yet."""
        if self.renewed_at_s is None:
            return False
        return self._clock.monotonic() - self.renewed_at_s < self._ttl_s

    def resume(self) -> None:
        """Presume that the registry holds the present registrations. Call this before `run`."""
        self._ledger.presume(self._host, self._clock.monotonic())
        self._resumes = True

    async def run(self) -> None:
        """Renew every `renew_s` seconds until cancelled.

        Without permission to register (`claim`) ask for it instead, in the same rhythm. Errors
        are counted, and logged once per outage.
        """
        while True:
            started_s = self._clock.monotonic()
            try:
                if self.claim.granted.is_set() or await self._may_register():
                    await self._renew_when_synced()
            except RaftregError as error:
                self._failed(error)
            spent_s = self._clock.monotonic() - started_s
            pause_s = self._pace.pause_s(
                spent_s, failed=self.failing, is_in_large_fleet=self._is_in_large_fleet()
            )
            if self._chaos is not None and self._chaos.has_orders:
                pause_s = min(pause_s, RENEW_S_MAX)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self.is_due.wait()
            self.is_due.clear()

    async def _may_register(self) -> bool:
        """Return whether this host may register; see `NodeClaim.ask`."""
        if self._resumes:
            is_unchanged = await self._is_registered_unchanged()
            self._resumes = False
            if is_unchanged:
                self.claim.granted.set()
                return True
            self._ledger.require_full()
        return await self.claim.ask(self._host.node)

    async def _is_registered_unchanged(self) -> bool:
        """Return whether the registry holds the rows of `resume`. A valid lease is renewed.

        Raises:
            RaftregError: No server answered.
        """
        try:
            answer = await self._send({"digest": self._ledger.digest(), "revives": False})
        except RaftregError as error:
            if transient(error):
                raise
            return False
        return answer.nodes[self._host.node.name] == "ok"

    async def _renew_when_synced(self) -> None:
        """Renew; a lease that has ended begins again only once the registry has the statuses.

        Otherwise the host would return into discovery with those from before its absence.
        """
        if not self.held:
            self._due_revision = self._ledger.revision
        is_synced = self._ledger.synced >= self._due_revision or await self._registrar.synced(
            self._due_revision, self._renew_s / 2
        )
        await self.renew(revives=is_synced)
        if not is_synced:
            self._registrar.retry_now()

    async def renew(self, *, revives: bool = True) -> str:
        """Renew once.

        If the registry's digest differs although nothing is in flight, a full sync is started.

        Args:
            revives: False leaves a lease that has ended as it is.

        Returns:
            Response of the registry: "ok", "sync" (it holds something else) or "unknown" (no such
            host).

        Raises:
            RaftregError: The renewal failed. It may still have taken effect.
        """
        node = self._host.node
        quiet = self._registrar.quiet
        revision, syncs = self._ledger.revision, self._registrar.syncs_total
        # While a sync is in flight the digests differ anyway, so it is not worth computing.
        claim: dict[str, object] = {"digest": (self._ledger.digest() or "") if quiet else ""}
        if not revives:
            claim["revives"] = False
        if self._chaos is not None and (report := self._chaos.report()) is not None:
            claim["chaos"] = report
        if self.connections is not None:
            claim["connections"], self.connections = self.connections, None
        asked_s = self._clock.monotonic()
        answer = await self._send(claim)
        result = answer.nodes[node.name]
        if not await self.claim.renewed(node, answer.clones, id_taken=answer.id_taken):
            return result
        if self._chaos is not None:
            self._chaos.take(answer.orders, asked_s)
        if answer.drains is not None:
            self.on_drains(answer.drains, asked_s)
        self.renewed_at_s = self._clock.monotonic()
        self.renewals_total += 1
        self.outage.ends()
        unchanged = (revision, syncs) == (self._ledger.revision, self._registrar.syncs_total)
        # A difference counts only if nothing was in flight during the request.
        differs = result != "ok" and quiet and unchanged and self._registrar.quiet
        expected = result == "sync" and not self._ledger.is_exact
        if differs and not expected and await self.claim.ask(node):
            log.info("registry_differs", result=result)
            self._ledger.causes.is_repairing = True
            self._registrar.require_full()
        return result

    async def extend(self, ttl_s: float) -> None:
        """Renew for the last time before a planned restart. A failure is only logged.

        This waits for an ordinary renewal in flight, and no further one is sent.
        """
        ttl_s = max(ttl_s, self._ttl_s)
        claim = {"digest": RESTART_DIGEST, "ttl_s": ttl_s, "revives": False}
        reason = "no server answered in time"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EXTEND_DEADLINE_S):
                await self._sending.acquire()
                try:
                    answer = await self._request(claim, EXTEND_DEADLINE_S)
                except RaftregError as error:
                    reason = error.message
                else:
                    if answer.nodes[self._host.node.name] != "unknown":
                        log.info("lease_extended", lease_s=ttl_s)
                        return
                    reason = "this host is not registered"
        log.warning(
            "lease_not_extended",
            reason=reason,
            consequence=f"this host may lose its sessions unless it is back in {self._ttl_s:g} s",
        )

    async def _ask_for_clones(self) -> Clones | None:
        """Ask the leader whether the registered address of this host renews its lease, too."""
        return (await self._send({})).clones

    async def _send(self, claim: Mapping[str, object]) -> _Answer:
        """Send an ordinary renewal with these further fields.

        Raises:
            RaftregError: It failed.
        """
        is_patient = self._pace.is_slow and not self._is_in_large_fleet()
        async with self._sending:
            attempts = HEDGES if is_patient else 3
            return await self._request(claim, attempts * ATTEMPT_SHARE * self._ttl_s)

    async def _request(self, claim: Mapping[str, object], deadline_s: float) -> _Answer:
        node = self._host.node
        own = {"name": node.name, "id": node.id, "address": node.address, "ttl_s": self._ttl_s}
        response = await self._client.request(
            "PUT",
            RENEW_PATH,
            json={"nodes": [{**own, "process": self._process, **claim}], "sessions": []},
            headers=_NO_REQUEST_ID,
            deadline_s=deadline_s,
            # A fleet that left slow servers after `attempt_timeout_s` would keep all of them slow.
            wait_s=self._ttl_s if self._pace.is_slow and self._is_in_large_fleet() else 0.0,
        )
        answer: _Answer = response.json(_Answer)
        if node.name not in answer.nodes:
            raise BadAnswer("the response to a renewal does not name this host")
        return answer

    def _failed(self, error: RaftregError) -> None:
        self.failures_total += 1
        self.outage.begins(error.message)
