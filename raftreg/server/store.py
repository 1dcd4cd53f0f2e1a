"""Keys, sessions and transactions, as the handlers of the API read and write them.

They are this cluster's own, unless it shares them with Consul during a migration (ADR 23). `Stores`
tells the two cases apart by one entry of the state, and only the second one runs the code of
`raftreg.server.migration`.
"""

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from raftreg.core import reads as core_reads
from raftreg.core import txn
from raftreg.core.changes import Changes
from raftreg.core.commands import KVOp, SessionCreate, SessionDestroy, Txn
from raftreg.core.kv.reserved_keys import users_ranges
from raftreg.core.kv.sorted_entries import Selection
from raftreg.core.migration.shared_keys import ENTRY, KIND, MOVED
from raftreg.core.reads import Found
from raftreg.core.results import Outcome, Refused
from raftreg.core.state import State
from raftreg.errors import RaftregError
from raftreg.http.access.permissions import Authorization
from raftreg.http.operation import routes_of
from raftreg.model import KVEntry, Session
from raftreg.server.reads import Reads
from raftreg.server.writes import RefusedByRules, Writes

StoreCommand = KVOp | Txn | SessionCreate | SessionDestroy
SessionQuery = Callable[[State], Found[list[Session]]]


#: Changes after which `is_local`, and the result of any read, may differ.
OWNER_TOPICS: Final = core_reads.topics_config(KIND)


def is_local(state: State) -> bool:
    """Return whether a state has all keys and sessions, and shares none with Consul."""
    return ENTRY not in state.config


class Elsewhere(RaftregError):
    """A store lacks the data of a request, so their owner must answer it.

    Args:
        answer: Returns that response; None if the owner has changed again. It gets the request, and
            the registry index at which its handler began.
    """

    def __init__(
        self, answer: Callable[[web.Request, int], Awaitable[web.StreamResponse | None]]
    ) -> None:
        super().__init__("this belongs to Consul now: ask again")
        self.answer = answer


class Store:
    """Reads the present state of this server, and writes through the log.

    Callers wait before a read until the state is new enough (`Reads.ready`, `Reads.find`).
    """

    def __init__(self, reads: Reads, writes: Writes) -> None:
        self._reads = reads
        self._writes = writes

    def key(self, key: str) -> Found[KVEntry | None]:
        """Return the entry of a key; None if it does not exist."""
        return core_reads.kv_get(self._reads.state, key)

    def tree(self, prefix: str, access: Authorization) -> Found[Selection]:
        """Return the keys with a prefix that a caller may see."""
        state = self._reads.state
        return core_reads.kv_list(state, prefix, access.key_ranges(state.kv, users_ranges(prefix)))

    def session(self, session_id: str) -> Session | None:
        """Return a session that is about to be renewed or destroyed; None if it does not exist."""
        return self._reads.state.sessions.get(session_id)

    def sessions(self, query: SessionQuery) -> Found[list[Session]]:
        """Return the sessions that a query selects."""
        return query(self._reads.state)

    async def read_txn(self, request: web.Request, command: Txn) -> Outcome:
        """Run a read-only transaction, without the log. Raises `RefusedByRules` as `write` does."""
        state = self._reads.state
        result = txn.run(state, command, Changes(reversible=True))
        if isinstance(result, Refused):
            raise RefusedByRules(result)
        return Outcome(state.index, result)

    async def write(self, request: web.Request, command: StoreCommand) -> Outcome:
        """Propose the command of a request; see `Writes.run` for the errors."""
        return await self._writes.run(request, command)


class Stores:
    """Chooses the store for each read and write.

    Args:
        reads: Reads of this server's state.
        writes: Proposes commands.
        shared: The store during a migration. It may raise `Elsewhere`.
    """

    def __init__(self, reads: Reads, writes: Writes, shared: Store) -> None:
        self._reads = reads
        self._own = Store(reads, writes)
        self._shared = shared

    @property
    def now(self) -> Store:
        """The store for a read of the present state. The choice does not outlast a wait."""
        return self._own if is_local(self._reads.state) else self._shared

    async def write(self, request: web.Request, command: StoreCommand) -> Outcome:
        """Run the command of a request; see `Store.write`.

        The log decides who owns a key, so its outcome may still hand the request over: a migration
        has begun that this server did not know, or an earlier attempt was claimed for Consul.
        """
        if is_local(self._reads.state):
            try:
                outcome = await self._own.write(request, command)
            except RefusedByRules as refused:
                if refused.code != MOVED:
                    raise
            else:
                if not (isinstance(outcome.result, str) and isinstance(command, KVOp | Txn)):
                    return outcome
        return await self._shared.write(request, command)

    def routes_of(self, group: object) -> list[web.RouteDef]:
        """Return the routes of an object whose handlers may meet `Elsewhere`."""
        return [
            web.route(route.method, route.path, self._answering(route.handler), **route.kwargs)
            for route in routes_of(group)
        ]

    def _answering(self, handler: Handler) -> Handler:
        @wraps(handler)
        async def handle(request: web.Request) -> web.StreamResponse:
            while True:
                began_at = self._reads.state.index
                try:
                    return await handler(request)
                except Elsewhere as elsewhere:
                    if (response := await elsewhere.answer(request, began_at)) is not None:
                        return response

        return handle
