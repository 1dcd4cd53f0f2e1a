"""Catalog reads that a server must answer, sent once for all clients that want the same.

A default read must contain every write that was acknowledged before the read arrived, so a server
has to confirm it. Identical reads that arrive while a request to the server is in flight share the
next request. A blocking query is answered by a server in the same way; if the response is not newer
than the client's index, the query waits until the agent's *view* of the catalog changes, and then
reads from the server again. The view only decides when to ask the server, never what the response
contains. So waiting clients cost the servers nothing. While the view is not current, they read
from a server every `POLL_S`, and fail if none is current. Queries that the view can't decide,
such as those of keys, wait at a server (`shared_watches`).

Clients share a read only if they send the same token: the server answers by the rights of that
token, and tokens with equal rights today may differ tomorrow.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from raftreg.caches import BY_CLIENTS, KIB, MIB, Cache
from raftreg.errors import RaftregError
from raftreg.http.access.permissions import Authorization
from raftreg.http.fastpath.gate import ReadGate, Spawn
from raftreg.http.fastpath.reads import ReadContext, send_error, send_response
from raftreg.http.fastpath.router import Caller, FastRoute
from raftreg.http.params import ReadOptions, query_from
from raftreg.http.reads.catalog_queries import CatalogQuery
from raftreg.http.reads.discovery import CatalogSource
from raftreg.http.reads.watch import NEEDS_CURRENT
from raftreg.listening.turns import StepQueue
from raftreg.remote.forwarding.shared_reads import SharedRead, SharedResponse
from raftreg_agent.fastpath.shared_watches import ServerReader, SharedWatches

READS_BYTES_MAX: Final = BY_CLIENTS.limit(192 * KIB, 8 * MIB)
#: Memory of a read, besides the copies of its target and token.
_READ_BYTES: Final = 2000
POLL_S: Final = 2.0
_LOOK_S: Final = 0.5

#: Returns a value that changes whenever the view's content for a read may have changed.
ViewVersion = Callable[[], object]


class CoalescedRead:
    """A read of the servers, for all clients that want it.

    Args:
        servers: Sends the read.
        read: The read.
        secret: The token of these clients; "" for none.
        view_version: Version of the view's content for this read.

    Attributes:
        response: The last response while the clients are called back, else None.
        version_before: The view's version when the last request was sent. If the view still has it,
            the response is current.
    """

    def __init__(
        self, servers: ServerReader, read: SharedRead, secret: str, view_version: ViewVersion
    ) -> None:
        self.response: SharedResponse | None = None
        self.view_version = view_version
        self.version_before: object = None
        self._servers = servers
        self._read = read
        self._secret = secret

    def new_gate(self, spawn: Spawn, steps: StepQueue) -> ReadGate:
        """Return a gate whose clients are called back with the next response.

        The read does not refer to it, so an eviction frees both at once.
        """
        return ReadGate(self._send, spawn, steps=steps, on_answered=self._forget)

    async def _send(self) -> None:
        self.version_before = self.view_version()
        headers = self._servers.shared_headers(self._secret)
        self.response = SharedResponse(await self._servers.read(self._read, headers))

    def _forget(self) -> None:
        self.response = None


class CoalescedReads:
    """Creates routes for reads that a server must answer, and shares their requests.

    Args:
        context: Clock, metrics, and the hub of the view.
        source: The view.
        servers: Sends reads.
        spawn: Runs a coroutine in the agent's task group.
        ready: Tells whether the view learns of changes at once. While it does not, requests are
            left to the ordinary routes.

    Attributes:
        watches: The blocking queries that wait at servers.
    """

    def __init__(
        self,
        context: ReadContext,
        source: CatalogSource,
        servers: ServerReader,
        spawn: Spawn,
        ready: Callable[[], bool],
    ) -> None:
        self.context = context
        self.source = source
        self.servers = servers
        self.spawn = spawn
        self.ready = ready
        self.watches = SharedWatches(context, servers, spawn)
        self._reads: Cache[tuple[str, str], tuple[CoalescedRead, ReadGate]] = Cache(
            "shared_reads", READS_BYTES_MAX
        )
        self._steps = StepQueue(context.now)
        self._polls = 0
        self._timer: asyncio.TimerHandle | None = None

    def watch_view(self, delay_s: float = _LOOK_S) -> None:
        """Look at the view's age for as long as queries wait for its changes."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._look)

    def _look(self) -> None:
        self._timer = None
        if not self.context.hub.waiters(NEEDS_CURRENT, 1):
            return
        if self.ready():
            self.watch_view()
        else:
            self._polls += 1
            self.context.hub.publish((NEEDS_CURRENT,))
            self.watch_view(POLL_S)

    def route(
        self, label: str, path: str, query_string: str, options: ReadOptions, query: CatalogQuery
    ) -> FastRoute:
        """Create the route of a request line (a `fastpath.catalog.MakeRemoteRoute`)."""
        read = SharedRead.of(path, query_from(query_string))
        return CoalescedReadRoute(self, label, options, query, read)

    def read(self, route: CoalescedReadRoute, secret: str) -> tuple[CoalescedRead, ReadGate]:
        """Return the read for a route and a token, with its gate.

        Request lines that differ only in `index` and `wait` share one. Clients that wait for an
        evicted one still get its response.
        """
        found = self._reads.get((route.read.target, secret))
        if found is None:
            version = self._view_version(route.query)
            read = CoalescedRead(self.servers, route.read, secret, version)
            found = read, read.new_gate(self.spawn, self._steps)
            size_bytes = _READ_BYTES + 3 * len(route.read.target) + len(secret)
            self._reads.put((route.read.target, secret), found, size_bytes)
        return found

    def _view_version(self, query: CatalogQuery) -> ViewVersion:
        source, topics = self.source, query.topics
        return lambda: (
            source.catalog().last_change(topics),
            source.rendered.clearings,
            self._polls,
        )


class CoalescedReadRoute:
    """The route of one request line.

    Args:
        shared: Creator of the route.
        label: Path pattern, for metrics.
        options: Options of the request.
        query: The same read of the view.
        read: The read for a server.
    """

    def __init__(
        self,
        shared: CoalescedReads,
        label: str,
        options: ReadOptions,
        query: CatalogQuery,
        read: SharedRead,
    ) -> None:
        self.shared = shared
        self.label = label
        self.options = options
        self.query = query
        self.topics = (*query.topics, NEEDS_CURRENT)
        self.read = read

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        context, wait_s = self.shared.context, 0.0
        access = context.authorizer.find(caller.token)
        if access is None or not self.shared.ready():
            return False
        if self.options.index:
            wait_s = self.options.wait_s * (1 + context.jitter() / 16)
        read, gate = self.shared.read(self, caller.token.forwarded)
        gate.join(_PendingRead(self, read, gate, access, context.now() + wait_s), caller)
        return True


class _PendingRead:
    """A request that waits for a server (as `Confirmed` of the gate) or for a change of the view.

    In the second state it is a `Waiter` of the hub.
    """

    __slots__ = (
        "_caller",
        "_gate",
        "_is_over",
        "_is_woken",
        "_read",
        "_rights",
        "_route",
        "_timer",
        "_until_s",
        "_version_before",
        "topics",
    )

    def __init__(
        self,
        route: CoalescedReadRoute,
        read: CoalescedRead,
        gate: ReadGate,
        access: Authorization,
        until_s: float,
    ) -> None:
        self._route = route
        self._read = read
        self._gate = gate
        self._rights = access.rights
        self._until_s = until_s
        self._version_before: object = None
        self._caller: Caller | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._is_woken = False
        self._is_over = True
        self.topics = route.topics
        if access.principal is not None:
            self.topics += access.principal.topics

    # -- a server has answered

    def confirmed(self, caller: Caller, error: RaftregError | None) -> None:
        """See `Confirmed.confirmed`."""
        route, context = self._route, self._route.shared.context
        if error is not None:
            send_error(context, route.label, caller, error, timed=not route.options.index)
            return
        response = self._read.response
        assert response is not None
        known, found = route.options.index, response.index
        left_s = self._until_s - context.now()
        if known and found and self._has_other_rights(caller):
            found = max(found, route.shared.source.catalog().index)  # see `index_min`
            left_s = 0.0
        if not known or not found or found > known or left_s <= 0:
            answer = response.prepared(gzip=caller.gzip)
            send_response(context, route.label, caller, answer, found or None, timed=not known)
        elif found < known:
            # The client's index is of another read, or from before a restore: a server decides.
            headers = route.shared.servers.shared_headers(caller.token.forwarded)
            route.shared.watches.find(route.read, headers, known).serve(caller, route.label, left_s)
        else:
            self._wait(caller, left_s)

    def _has_other_rights(self, caller: Caller) -> bool:
        """Return whether the rights of the client have changed since its request."""
        access = self._route.shared.context.authorizer.find(caller.token)
        return access is None or access.rights is not self._rights

    # -- the response was not newer: wait for a change of the view

    def _wait(self, caller: Caller, wait_s: float) -> None:
        """Wait for a change of the view or the end of the wait, then read from the server again."""
        route, context = self._route, self._route.shared.context
        try:
            context.hub.join(self)
        except RaftregError as error:
            send_error(context, route.label, caller, error, timed=False)
            return
        route.shared.watch_view()
        self._is_over = False
        self._caller = caller
        self._timer = asyncio.get_running_loop().call_later(wait_s, self._read_again)
        if not caller.wait(self._gone):
            self._gone()
            return
        self._version_before = self._read.version_before
        self.look()  # the view may have changed while the response was on its way

    def wake(self) -> None:
        """See `Waiter.wake`."""
        if not self._is_woken:
            self._is_woken = True
            self._route.shared.context.wake(self)

    def look(self) -> None:
        """See `Woken.look`."""
        self._is_woken = False
        if self._is_over:
            return
        assert self._caller is not None
        changed = self._read.view_version() != self._version_before
        if changed or self._has_other_rights(self._caller):
            self._read_again()

    def fail(self, reason: RaftregError) -> None:
        """See `Waiter.fail`."""
        if not self._is_over:
            caller = self._leave()
            send_error(self._route.shared.context, self._route.label, caller, reason, timed=False)

    def _read_again(self) -> None:
        self._gate.join(self, self._leave())

    def _gone(self) -> None:
        """Stop waiting: the client has closed the connection."""
        self._leave()
        self._route.shared.context.meter.observe(self._route.label, "GET", 499, 0.0)

    def _leave(self) -> Caller:
        """Leave the hub and stop the timer; return the client."""
        caller, self._caller = self._caller, None
        assert caller is not None
        self._is_over = True
        caller.on_gone = None
        self._route.shared.context.hub.leave(self)
        if self._timer is not None:
            self._timer.cancel()
        return caller
