"""Keys, sessions and transactions, as the handlers of the API read and write them."""

from collections.abc import Callable

from aiohttp import web

from raftreg.core import reads as core_reads
from raftreg.core import txn
from raftreg.core.changes import Changes, Topic
from raftreg.core.commands import KVOp, SessionCreate, SessionDestroy, Txn
from raftreg.core.kv.reserved_keys import users_ranges
from raftreg.core.kv.sorted_entries import Selection
from raftreg.core.reads import Found
from raftreg.core.results import Outcome, Refused
from raftreg.core.state import State
from raftreg.http.access.permissions import Authorization
from raftreg.model import KVEntry, Session
from raftreg.server.reads import Reads
from raftreg.server.writes import RefusedByRules, Writes

StoreCommand = KVOp | Txn | SessionCreate | SessionDestroy
SessionQuery = Callable[[State], Found[list[Session]]]


class Store:
    """Reads the present state of this server, and writes through the log.

    Callers wait before a read until the state is new enough (`Reads.ready`, `Reads.find`).

    Attributes:
        topics: Changes after which `is_local`, and the result of any read, may differ.
    """

    topics: tuple[Topic, ...] = ()

    def __init__(self, reads: Reads, writes: Writes) -> None:
        self._reads = reads
        self._writes = writes

    def is_local(self, state: State) -> bool:
        """Return whether a state has all keys, so that the fast path may use it directly."""
        return True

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
