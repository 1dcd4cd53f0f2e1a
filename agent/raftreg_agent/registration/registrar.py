"""Anti-entropy: sends differences until the registry holds the registrations of this host.

One sync is in flight at a time. Changes that arrive meanwhile go into the next one together, so
that many registrations cost few log entries. If the registry refuses a batch, it is halved until
the refused group of rows is found. Only its health is sent then, and all other groups.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterable, Mapping
from random import Random

import msgspec
import structlog

from raftreg.client.api import RegistryClient
from raftreg.client.failures import lacks_permission, transient
from raftreg.client.retry import Backoff
from raftreg.core.limits.sizes import without_tags
from raftreg.errors import Forbidden, RaftregError
from raftreg.model import SERF_HEALTH, Check, Node, ServiceInstance
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.node_sync import FAILURE, NodeSyncReply, NodeSyncRequest, RefusedRow
from raftreg_agent.expiry.outage import Outage
from raftreg_agent.registration.ledger import SYNC_BYTES_MAX, Batch, HostRegistrations, SyncLedger

SYNC_PATH = "/v1/internal/node-sync"
MSGPACK = {"Content-Type": "application/msgpack"}
ROWS_MAX = 4096
DEADLINE_S = 12.0  #: more than a server waits for a commit
#: Wait for further outputs before a sync: one sync for each output would load the registry.
SOON_S = 1.0
#: Retries never end. The longest wait is the longest delay of changes after an outage.
BACKOFF = Backoff(first_s=0.1, max_s=3.0)

#: Returns the secrets for rows by `service_key` and `check_key`.
FindTokens = Callable[[Iterable[ServiceInstance], Iterable[Check]], Mapping[str, str]]

log = structlog.get_logger(__name__)


class Registrar:
    """Sends the differences of a `SyncLedger` to the servers.

    Args:
        client: Client for the servers.
        ledger: Finds the differences.
        host: Registrations of this host.
        clock: Source of time.
        rng: Source of jitter.
        tokens: Finds the tokens of rows.

    Attributes:
        may_send: Nothing is sent while it is clear: another host may have this host's name.
        on_checks: Called with the checks that the registry has acknowledged.
        in_flight: True while a sync is in flight.
        outage: Tells whether syncs fail, and why.
    """

    def __init__(
        self,
        client: RegistryClient,
        ledger: SyncLedger,
        host: HostRegistrations,
        clock: Clock,
        rng: Random,
        tokens: FindTokens = lambda services, checks: {},
    ) -> None:
        self._client = client
        self._ledger = ledger
        self._host = host
        self._clock = clock
        self._rng = rng
        self._tokens = tokens
        self._rows_max = ROWS_MAX
        self._wake = asyncio.Event()
        self._retry = asyncio.Event()
        self._soon = False
        self.may_send = asyncio.Event()
        self.may_send.set()
        self.on_checks: Callable[[Iterable[Check]], None] = lambda _: None
        self._waiters: dict[asyncio.Future[None], int] = {}
        self._is_released = False
        self._failures = 0
        self.outage = Outage(
            log,
            clock,
            broken="changes_not_synced",
            mended="changes_synced_again",
            consequence="others see the former services and checks of this host",
        )
        self.in_flight = False
        self.syncs_total = 0
        self.failures_total = 0

    @property
    def quiet(self) -> bool:
        """True if nothing is in flight and nothing has to be sent.

        Then the registry's digest must be equal.
        """
        return self._ledger.settled and not self.in_flight

    def kick(self) -> None:
        """Start a sync now."""
        self._wake.set()

    def retry_now(self) -> None:
        """End the wait after a failed sync: the servers answer again."""
        self._retry.set()

    def kick_soon(self) -> None:
        """Start a sync within a second. Outputs that change in that time are sent together."""
        if not self._soon:
            self._soon = True
            asyncio.get_running_loop().call_later(SOON_S, self._kick_now)

    def _kick_now(self) -> None:
        self._soon = False
        self.kick()

    def require_full(self) -> None:
        """Start a full sync: the registry holds something else."""
        self._ledger.require_full()
        self.kick()

    async def synced(self, revision: int, timeout_s: float) -> bool:
        """Start a sync and wait until the registry has all changes up to a revision.

        Changes that it refuses count as well; see `SyncLedger.refused`. Return False after
        `timeout_s`, and after `release_waiters`.
        """
        self.kick()
        if self._ledger.synced >= revision:
            return True
        if self._is_released:
            return False
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[None] = loop.create_future()
        self._waiters[waiter] = revision
        timer = loop.call_later(timeout_s, _end, waiter)  # far cheaper than `asyncio.timeout`
        try:
            await waiter
        finally:
            timer.cancel()
            del self._waiters[waiter]
        return self._ledger.synced >= revision

    def release_waiters(self) -> None:
        """End all waits in `synced`, because no further sync will follow."""
        self._is_released = True
        self._wake_waiters(math.inf)

    async def run(self) -> None:
        """Sync until cancelled."""
        while True:
            await asyncio.sleep(0)  # the changes of this turn of the loop join the batch
            await self.may_send.wait()
            self._wake.clear()
            try:
                await self.step()
                self._failures = 0
                self.outage.ends()
            except RaftregError as error:
                await self._back_off(error)
                continue
            except Exception:
                self._ledger.require_full()  # the rows of the batch are no longer marked as changed
                raise
            if self._ledger.settled:
                await self._wake.wait()

    async def step(self) -> None:
        """Send one batch if there is one.

        Raises:
            RaftregError: No server could be reached. The batch will be sent again.
        """
        if self._ledger.full:
            await self._fetch_tags()
        batch = self._ledger.next_batch(self._host, rows_max=self._rows_max)
        if batch is not None:
            self.in_flight = True
            try:
                await self._send(batch)
            finally:
                self.in_flight = False
        if self._ledger.settled:
            self._ledger.causes.settled(self._ledger.refused)
        self._wake_waiters(self._ledger.synced)

    async def _send(self, batch: Batch) -> None:
        """Send a batch and record its outcome in the ledger.

        Raises:
            RaftregError: No server could be reached. A refusal by the registry is not raised.
        """
        body = self._encode(batch)
        if batch.command.full and len(body) > SYNC_BYTES_MAX:
            await self._start_in_parts()
            return
        params = {FAILURE: "1"} if self._ledger.reports_failure(batch) else None
        try:
            response = await self._client.request(
                "PUT", SYNC_PATH, params=params, data=body, headers=MSGPACK, deadline_s=DEADLINE_S
            )
            reply = response.json(NodeSyncReply | bool)
        except asyncio.CancelledError:
            self._ledger.failed(batch, definite=False)
            raise
        except RaftregError as error:
            # Without the permission for the host nothing can be sent, so there is no row to find.
            if transient(error) or isinstance(error, Forbidden):
                self._ledger.failed(batch, definite=error.definite)
                raise
            await self._refused(batch, error)
            return
        self.syncs_total += 1
        self._rows_max = min(ROWS_MAX, self._rows_max * 2)
        refused = reply.refused if isinstance(reply, NodeSyncReply) else ()
        self._log_refused(refused)
        self._ledger.acknowledged(batch, self._clock.monotonic(), refused)
        self._ledger.causes.acknowledged(() if batch.is_health else self._ledger.refused)
        if not batch.is_health:
            self.on_checks(batch.command.checks)

    def _encode(self, batch: Batch) -> bytes:
        """Encode a batch with the tokens and causes of its rows."""
        command = batch.command
        fields = {name: getattr(command, name) for name in command.__struct_fields__}
        fields["checks"] = tuple(map(without_tags, command.checks))
        tokens = self._tokens(command.services, command.checks)
        causes = self._ledger.causes.send(command)
        if causes and not batch.is_health:  # there, a check may show the status of another check
            request = NodeSyncRequest(**fields, tokens=tokens, whole=True, causes=causes)
            body = msgspec.msgpack.encode(request)
            # A single group can't be halved, so its causes must not make it too large.
            if len(batch.groups) != 1 or len(body) <= SYNC_BYTES_MAX:
                return body
        return msgspec.msgpack.encode(NodeSyncRequest(**fields, tokens=tokens, whole=True))

    def _log_refused(self, refused: Iterable[RefusedRow]) -> None:
        """Log rows that lack a permission, each reason once."""
        for row in refused:
            if self._ledger.refused.get(row.key) != row.reason:
                log.warning("not_registered", row=row.key, reason=row.reason, rule=row.rule)

    async def _refused(self, batch: Batch, error: RaftregError) -> None:
        """Search for the group that the registry refuses.

        After a refused full sync, all rows are sent in batches. After a refused batch, the next
        ones have half as many rows. A single refused group is recorded in `SyncLedger.refused`,
        and logged once.
        """
        if batch.command.full:
            self._ledger.failed(batch, definite=True)
            log.warning("full_sync_refused", error=error.message)
            await self._start_in_parts()
        elif len(batch.groups) > 1:
            self._ledger.failed(batch, definite=True)
            self._rows_max = max(1, batch.rows // 2)
        else:
            known = len(self._ledger.refused)
            self._ledger.refuse(batch, error.message)
            if len(self._ledger.refused) > known:
                log.error(
                    "row_refused", service=batch.services, check=batch.checks, error=error.message
                )

    async def _fetch_tags(self) -> None:
        """Adopt tags that others have written to the catalog: a full sync would overwrite them."""
        ids = self._host.overridable()
        if not ids:
            return
        _, held = await self._held()
        for service_id in ids:
            if service_id not in held:
                continue
            tags = held[service_id].tags
            # Tags that equal those sent last were not changed by others, and ours may be newer.
            if tags != self._ledger.sent_tags(service_id):
                self._host.take_tags(service_id, tags)

    async def _held(self) -> tuple[Node | None, dict[str, ServiceInstance]]:
        """Return the registry's row of this host, and its instances by id."""
        entry = await self._client.catalog.node(self._host.node.name)
        return (entry.node, {row.id: row for row in entry.services}) if entry else (None, {})

    async def _start_in_parts(self) -> None:
        """Read which rows the registry has of this host, and mark all rows to be sent in batches.

        Raises:
            RaftregError: No server could be reached. The next sync is a full one again.
        """
        try:
            node, services = await self._held()
            checks = await self._client.health.node(self._host.node.name)
        except RaftregError:
            self._ledger.require_full()
            raise
        own = {check.check_id: check for check in checks if check.check_id != SERF_HEALTH}
        self._ledger.assume(self._host, services, own)
        self._ledger.learn(node, services.values(), own.values())

    async def _back_off(self, error: RaftregError) -> None:
        self.failures_total += 1
        if lacks_permission(error):
            rule = f'node "{self._host.node.name}" {{ policy = "write" }}'
            self.outage.begins(error.message, remedy="set acl.agent_token_file", rule=rule)
        else:
            self.outage.begins(error.message)
        delay_s = BACKOFF.delay_s(self._failures, self._rng)
        self._failures += 1
        self._retry.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await self._retry.wait()

    def _wake_waiters(self, synced: float) -> None:
        for waiter, revision in self._waiters.items():
            if revision <= synced:
                _end(waiter)


def _end(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
