"""Finds the owner of keys, locks and sessions for each request: this cluster, or Consul.

`SharedStore` takes the place of the plain `Store` while the state has shared keys
(`raftreg.core.migration.shared_keys`).

**Reads.** The handler reads the state of this server, after a majority has confirmed it. If Consul
owns the keys in that state, Consul is asked. Its response counts only if a majority confirms then
that the owner is still the same.

**Writes.** The state machine refuses operations on Consul's keys, so the order of the log decides.
Writes to Consul are transactions that fail without the fence, a key in Consul that is replaced by
each change of the owners. A request with an id is claimed in the log first: if the client repeats
it at another server, that one does not send it to Consul again.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from aiohttp import web

from raftreg.client import REQUEST_ID_HEADER
from raftreg.client.cluster import kv_op
from raftreg.client.http import Response
from raftreg.client.records import TxnOutcome, kv_entry
from raftreg.core.commands import KVOp, KVVerb, RequestClaim, SessionCreate, SessionDestroy, Txn
from raftreg.core.kv.sorted_entries import Selection
from raftreg.core.migration.owners import owners_index, shared_keys
from raftreg.core.migration.shared_keys import MOVED, SharedKeys
from raftreg.core.reads import Found
from raftreg.core.results import Outcome, TxnItem, TxnResult, quoted
from raftreg.core.txn import Operation
from raftreg.errors import (
    Conflict,
    Forbidden,
    InvalidRequest,
    NotProposed,
    RaftregError,
    Rejected,
    UnknownOutcome,
)
from raftreg.http.access.permissions import Authorization
from raftreg.http.params import DEFAULT_READ, Consistency, read_options
from raftreg.http.reads.watch import ALL
from raftreg.http.request_options import query_of
from raftreg.model import KVEntry, Session
from raftreg.server.migration.consul import Consul, Json, check_not_forwarded, consul_reply
from raftreg.server.reads import Reads
from raftreg.server.store import OWNER_TOPICS, Elsewhere, SessionQuery, Store, StoreCommand
from raftreg.server.writes import RefusedByRules, Writes

#: Begin of Consul's texts for a condition that does not hold.
_UNFULFILLED: Final = ("failed to set", "failed to lock", "failed to unlock", "failed to delete")
_DENIED: Final = "Permission denied"


class MixedOwners(Conflict):
    """Some keys of a request belong to Consul, other keys or rows to raftreg."""


class _OwnerChange:
    """A `Waiter` that ends a request to Consul when the owners of keys change."""

    def __init__(self, scope: asyncio.Timeout) -> None:
        self.topics = (*OWNER_TOPICS, (ALL, ""))
        self._scope: asyncio.Timeout | None = scope

    def wake(self) -> None:
        """See `Waiter.wake`."""
        if self._scope is not None:
            self._scope.reschedule(asyncio.get_running_loop().time())
            self._scope = None

    def fail(self, reason: RaftregError) -> None:
        """See `Waiter.fail`. The next read finds the reason."""
        del reason
        self.wake()


class SharedStore(Store):
    """Lets the owner of keys and sessions answer requests.

    Args:
        consul: Sends requests to Consul.
        reads: Reads of this server's state.
        writes: Proposes commands.
        new_id: Makes a random UUID.
        timeout_s: Longest time in which a write waits for a change of the owners.
    """

    def __init__(
        self,
        consul: Consul,
        reads: Reads,
        writes: Writes,
        new_id: Callable[[], str],
        timeout_s: float,
    ) -> None:
        super().__init__(reads, writes)
        self._consul = consul
        self._new_id = new_id
        self._timeout_s = timeout_s
        self._newest = 0  #: highest index that Consul has sent

    @property
    def shared(self) -> SharedKeys | None:
        """Owners of keys in the state of this server."""
        return shared_keys(self._reads.state)

    @property
    def has_sessions(self) -> bool:
        """True if sessions belong to raftreg, in the state of this server."""
        shared = self.shared
        return shared is None or shared.has_sessions

    # -- reads ---------------------------------------------------------------------------------

    def key(self, key: str) -> Found[KVEntry | None]:
        """See `Store.key`. Raises `Elsewhere` if Consul has to answer."""
        self._check_keys(key)
        return super().key(key)

    def tree(self, prefix: str, access: Authorization) -> Found[Selection]:
        """See `Store.tree`. Raises `Elsewhere` if Consul has to answer."""
        self._check_keys(prefix)
        return super().tree(prefix, access)

    def session(self, session_id: str) -> Session | None:
        """See `Store.session`. Raises `Elsewhere` if Consul may have a missing one."""
        session = super().session(session_id)
        if session is None and not self.has_sessions:
            raise self._session_of_consul()
        return session

    def sessions(self, query: SessionQuery) -> Found[list[Session]]:
        """See `Store.sessions`. Raises `Elsewhere` if Consul has to answer."""
        if not self.has_sessions:
            raise self._owned_by_consul()
        return super().sessions(query)

    async def read_txn(self, request: web.Request, command: Txn) -> Outcome:
        """See `Store.read_txn`. A transaction on Consul's keys needs the fence, as a write does."""
        shared = self.shared
        if shared is not None and _of_consul(shared, command.operations):
            return await self.write(request, command)
        return await super().read_txn(request, command)

    def _check_keys(self, prefix: str) -> None:
        shared = self.shared
        if shared is not None and not shared.is_own(prefix):
            raise self._owned_by_consul()

    def _owned_by_consul(self) -> Elsewhere:
        """Return the error by which Consul answers a read."""
        return Elsewhere(partial(self._read, self._index()))

    def _session_of_consul(self, created: Session | None = None) -> Elsewhere:
        """Return the error by which Consul changes a session, or creates `created`."""

        async def answer(request: web.Request, _began_at: int) -> web.StreamResponse:
            return consul_reply(request, await self._consul.change_session(request, created))

        return Elsewhere(answer)

    async def _read(
        self, index: int, request: web.Request, began_at: int
    ) -> web.StreamResponse | None:
        """Return Consul's response; None if the owners have changed since an index.

        Args:
            index: ModifyIndex of the owners.
            request: The request.
            began_at: Registry index at its begin.
        """
        # The index of a query that has waited here for a change of the owners is not Consul's.
        blocks = index <= began_at
        options = read_options(query_of(request))
        # A higher index is raftreg's, from before the keys went back to Consul, which would wait
        # for it in vain.
        known = options.index if blocks and options.index <= self._newest else 0
        asked = partial(self._consul.read, request, known, options.wait_s)
        response = await (self._unless_changed(asked, index) if known else asked())
        if response is None:
            return None
        self._newest = max(self._newest, response.index)
        if options.consistency is not Consistency.STALE:
            await self._reads.ready(DEFAULT_READ)
        return consul_reply(request, response) if self._index() == index else None

    async def _unless_changed(
        self, ask: Callable[[], Awaitable[Response]], index: int
    ) -> Response | None:
        """Await a response; return None as soon as the owners have changed since an index."""
        if self._index() != index:
            return None
        try:
            async with asyncio.timeout(None) as scope:
                change = _OwnerChange(scope)
                self._reads.hub.join(change)
                try:
                    return await ask()
                finally:
                    self._reads.hub.leave(change)
        except TimeoutError:
            if scope.expired():
                return None
            raise

    def _index(self) -> int:
        """Return the ModifyIndex of the owners' entry; 0 if there is none."""
        return owners_index(self._reads.state)

    async def _changed(self, index: int, wait_s: float) -> None:
        """Wait until the owners have changed since an index, or for a time."""
        if self._index() == index:
            await self._reads.hub.wait(OWNER_TOPICS, wait_s)

    # -- writes --------------------------------------------------------------------------------

    async def write(self, request: web.Request, command: StoreCommand) -> Outcome:
        """Run a command by its owner. A transaction on rows of both owners fails; see `_run`."""
        if isinstance(command, SessionCreate | SessionDestroy):
            return await self._change_session(request, command)
        try:
            return await self._run(request, command)
        except MixedOwners as error:
            if isinstance(command, KVOp):
                raise
            failed = TxnResult(ok=False, errors=((0, error.message),))
            return Outcome(self._reads.state.index, failed)

    async def _change_session(
        self, request: web.Request, command: SessionCreate | SessionDestroy
    ) -> Outcome:
        """Propose a command. Raises `Elsewhere` if the state machine leaves it to Consul."""
        try:
            return await super().write(request, command)
        except RefusedByRules as refused:
            if refused.code != MOVED:
                raise
        raise self._session_of_consul(
            command.session if isinstance(command, SessionCreate) else None
        )

    async def _run(self, request: web.Request, command: KVOp | Txn) -> Outcome:
        """Run an operation or a transaction by the owner of its keys.

        See `Writes.run` for further errors.

        Raises:
            MixedOwners: Neither registry can run it.
            NotProposed: The owner changes, and this took too long.
            Rejected: A server of raftreg has sent the request, because it takes this for Consul.
        """
        if self.shared is not None:
            check_not_forwarded(request)
        operations = command.operations if isinstance(command, Txn) else (command,)
        until_s = self._reads.now() + self._timeout_s
        claim, attempt = "", 0
        while True:
            index, shared = self._index(), self.shared
            if shared is not None and _waits(shared, operations):
                await self._next_owner(index, until_s)
                continue
            if shared is None or not _are_consuls(shared, operations):
                outcome = await self._propose(request, command, "", attempt)
            else:
                claim = claim or self._new_id()
                outcome = await self._propose(request, RequestClaim(claim=claim), claim, attempt)
            attempt += 1
            if outcome is None:  # this server lags behind the leader
                await self._reads.ready(DEFAULT_READ)
                continue
            if shared is None or outcome.result != claim:
                return outcome
            answer = await self._consul.transact(request, shared.fence, _as_json(operations))
            if answer is not None:
                return self._outcome(command, answer)
            await self._next_owner(index, until_s)

    async def _propose(
        self, request: web.Request, command: KVOp | Txn | RequestClaim, claim: str, attempt: int
    ) -> Outcome | None:
        """Propose an operation, or the claim of a request that will be forwarded.

        Returns:
            None if another owner has to run the operation. The outcome of an earlier attempt if
            this request is a repetition.

        Raises:
            UnknownOutcome: Another server has claimed the request.
        """
        if claim and REQUEST_ID_HEADER not in request.headers:
            return Outcome(0, claim)  # nobody repeats it
        try:
            outcome = await self._writes.run(request, command, attempt)
        except RefusedByRules as refused:
            if refused.code != MOVED:
                raise
            return None
        if isinstance(outcome.result, str) and outcome.result != claim:
            raise UnknownOutcome("this write was sent to Consul before: it may take effect")
        return outcome

    async def _next_owner(self, index: int, until_s: float) -> None:
        """Wait until the owners have changed since an index. Raises `NotProposed` if too late."""
        left_s = until_s - self._reads.now()
        if left_s <= 0:
            raise NotProposed("these keys move to another owner: try again")
        await self._changed(index, left_s)

    def _outcome(self, command: KVOp | Txn, answer: TxnOutcome) -> Outcome:
        """Convert Consul's answer to the result that the state machine would return.

        Raises:
            Forbidden, Rejected: Consul refused the operation.
        """
        rows = [kv_entry(row["KV"]) for row in answer.results]
        # A deletion has no index in Consul's answer.
        index = max((row.modify_index for row in rows), default=max(self._newest, 1))
        self._newest = max(self._newest, index)
        if isinstance(command, Txn):
            items = tuple(TxnItem(kv=row) for row in rows)
            return Outcome(index, TxnResult(answer.ok, items, answer.errors))
        if answer.ok:
            return Outcome(index, result=True)
        reason = answer.errors[0][1]
        if reason.startswith(_UNFULFILLED):
            return Outcome(index, result=False)
        raise (Forbidden if _DENIED in reason else Rejected)(reason)


def _waits(shared: SharedKeys, operations: Sequence[Operation]) -> bool:
    """Return whether the owner of any of these keys changes now."""
    return any(
        shared.waits(op.key, is_tree=op.verb is KVVerb.DELETE_TREE)
        for op in operations
        if isinstance(op, KVOp)
    )


def _of_consul(shared: SharedKeys, operations: Sequence[Operation]) -> list[KVOp]:
    return [op for op in operations if isinstance(op, KVOp) and not shared.is_own(op.key)]


def _are_consuls(shared: SharedKeys, operations: Sequence[Operation]) -> bool:
    """Return whether operations are for Consul.

    Raises:
        MixedOwners: They are for both registries.
        InvalidRequest: They need a function that Consul does not have.
    """
    found = _of_consul(shared, operations)
    if not found:
        return False
    mixed = [op for op in found if op.verb is KVVerb.DELETE_TREE and shared.is_mixed(op.key)]
    if mixed or len(found) < len(operations):
        raise MixedOwners(
            f"key {quoted((mixed or found)[0].key)} belongs to Consul, but other keys or rows of "
            "this request to raftreg: send two requests"
        )
    for op in found:
        if op.ttl_ms or op.verb is KVVerb.RENEW:
            raise InvalidRequest(f"key {quoted(op.key)} belongs to Consul, which has no TTLs")
    return True


def _as_json(operations: Sequence[Operation]) -> list[Json]:
    return [
        kv_op(op.verb.value, op.key, op.value, index=op.index, session=op.session, flags=op.flags)
        for op in operations
        if isinstance(op, KVOp)
    ]
